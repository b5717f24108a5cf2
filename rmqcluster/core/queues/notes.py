"""The result of one queue inspection as text for the operator. Pure.

A note may end in ` DO: ` and what to type. A deliberate choice, or mere information, is no trouble.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator

from rmqcluster.core.queues import facts as q
from rmqcluster.core.queues.facts import QueueFacts, QueueReport

HARMLESS = re.compile(r"\d+ (single-replica queue|dead letter|leftover)s?\b")
LEFTOVERS_SHOWN = 8  # so many fit into a remark with the command
FIXED = (  # what the monitor does by itself
    (re.compile(r"\d+ queues? at \d+/\d+ replicas"), "missing replicas are grown to each queue's target automatically"),
    (re.compile(r"\d+ replicas? still listed"), "replicas on other nodes are removed automatically"),
    (re.compile(r"\d+ queues? of the definitions file"), "deleted queues are declared again, empty"),
)
DISRUPTIVE = ("no leader ", "STUCK")  # how notes begin that advise a restart or a deletion
LIST_CHARACTERS = 180  # a note is cut at 400, and its command comes last
BIGGEST_SHOWN = 2
PRUNE = "rmqcluster provision --prune"
UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def is_leftover(note: str) -> bool:
    return re.match(r"\d+ leftovers?\b", note) is not None


def is_trouble(note: str) -> bool:
    return HARMLESS.match(note) is None


def is_disruptive(note: str) -> bool:
    return note.startswith(DISRUPTIVE)


def what_follows(note: str) -> str:
    """What the monitor does about it as soon as it can; "" if it is up to the operator."""
    return next((words for pattern, words in FIXED if pattern.match(note)), "")


def full(report: QueueReport, before: frozenset[str]) -> frozenset[str]:
    """Queues that refuse publishers: from their limit until a fifth of it is free again."""
    return frozenset(
        one.label
        for one in report.queues
        if one.limit is not None
        and (one.messages >= one.limit or (one.label in before and one.messages > 0.8 * one.limit))
    )


def in_words(
    report: QueueReport, default: int = 3, refusing: frozenset[str] = frozenset(), alarms: Iterable[str] = ()
) -> tuple[str, ...]:
    """What an operator has to know about the queues, worst first; () when there is nothing to report."""
    return (
        *_room(report, frozenset(alarms)),
        *_stuck(report),
        *_replicas(report, default),
        *_messages(report, refusing),
    )


def _stuck(report: QueueReport) -> Iterator[str]:
    stalled = q.stalled(report)
    stopped = set(stalled)
    lagging = tuple(one for one in _sorted(report) if one.stuck and one not in stopped)
    for queues, words in ((stalled, "STUCK, nothing is confirmed"), (lagging, "STUCK replicas, a majority confirms")):
        if queues:
            nodes = sorted({node for one in queues for node in _suspects(one)})
            fix = f"restart {', then '.join(nodes)}" + (", one at a time, until it clears" if len(nodes) > 1 else "")
            yield f"{words}: {_listed(one.label for one in queues)} DO: {fix}"


def _suspects(queue: QueueFacts) -> frozenset[str]:
    """A leader that commits nothing may only be waiting for its followers."""
    return frozenset(node for node in queue.stuck if node != queue.leader) or queue.members


def _replicas(report: QueueReport, default: int) -> list[str]:
    lost = q.leaderless(report)
    by_state = Counter((len(one.online), q.wanted(one, report, default)) for one in q.short(report, default))
    words = [f"{_many(n, 'queue')} at {have}/{want} replicas" for (have, want), n in sorted(by_state.items())]
    if words or lost:
        words[:1] = [f"{words[0] if words else 'all replicas present'}, {len(lost)} leaderless"]
    if lasting := [one.label for one in lost if one.stays_leaderless]:
        words.append(
            f"no leader for over a minute though a majority of their members runs: {_listed(lasting)} DO: restart the "
            "members one after another. Last resort, which loses their messages: delete and declare these queues again"
        )
    classic = [one for one in _sorted(report) if not one.is_replicated and one.durable]
    for node in sorted({one.leader for one in classic if one.leader is not None} - report.running):
        labels = [one.label for one in classic if one.leader == node]
        words.append(f"{_many(len(labels), 'classic queue')} DOWN with {node}: {_listed(labels)}")
    if gone := q.strays(report):
        nodes = ", ".join(sorted({node for _, node in gone}))
        words.append(f"{_many(len(gone), 'replica')} still listed on {nodes}, no longer a member")
    replicated = [one for one in _sorted(report) if one.is_replicated]
    if single := [one.label for one in replicated if max(q.target(one, default), len(one.members)) == 1]:
        words.append(f"{_many(len(single), 'single-replica queue')}: {_listed(single)}")
    return words


def _messages(report: QueueReport, refusing: frozenset[str]) -> Iterator[str]:
    held = [f"{one.label} ({one.messages} of {one.limit} messages)" for one in _sorted(report) if one.label in refusing]
    if held:
        yield f"FULL, publishers are refused: {_listed(held)} DO: start the consumers of {_listed(sorted(refusing))}"
    if report.absent:
        yield f"{_many(len(report.absent), 'queue')} of the definitions file DELETED: {_listed(report.absent)}"
    if report.leftovers:
        words = _listed(report.leftovers, LEFTOVERS_SHOWN)
        yield f"{_many(len(report.leftovers), 'leftover')} of an earlier configuration: {words} DO: {PRUNE}"
    dead = [one for one in _sorted(report) if one.dead_letters and one.messages]
    if dead:
        number, where = sum(one.messages for one in dead), _listed(one.label for one in dead)
        yield f"{_many(number, 'dead letter')} in {where} DO: check in {where} why they were dead-lettered"


def _room(report: QueueReport, alarms: frozenset[str]) -> Iterator[str]:
    """The cause of a resource alarm: how much is left, and which queues are large."""
    for alarm in sorted(report.room.keys() & alarms):
        kind, _, node = alarm.partition(" ")
        size, limit = map(_size, report.room[alarm])
        yield f"{node}: {size} {'free' if kind == 'disk' else 'of memory used'}, limit {limit}"
    large = sorted((one for one in report.queues if one.size_bytes), key=lambda one: -one.size_bytes)[:BIGGEST_SHOWN]
    if alarms and large:
        rows = (f"{one.label} {_size(one.size_bytes)}, {_many(one.messages, 'message')}" for one in large)
        yield f"biggest: {'; '.join(rows)}"


def _sorted(report: QueueReport) -> list[QueueFacts]:
    return sorted(report.queues, key=lambda one: (one.vhost, one.name))


def _many(number: int, thing: str) -> str:
    return f"{number} {thing}" + ("" if number == 1 else "s")


def _listed(labels: Iterable[str], limit: int = 4) -> str:
    """`/fog audit, mail, tmp`: a virtual host is named only where it changes."""
    words: list[str] = []
    before, all_labels = None, list(labels)
    for label in all_labels[:limit]:
        if words and len(", ".join((*words, label))) > LIST_CHARACTERS:
            break
        vhost, _, name = label.partition(" ")
        words.append(name if vhost == before else label)
        before = vhost
    rest = f" and {len(all_labels) - len(words)} more" if len(all_labels) > len(words) else ""
    return ", ".join(words) + rest


def _size(size: float) -> str:
    unit = 0
    while size >= 1024 and unit < len(UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{size:.1f} {UNITS[unit]}" if unit else f"{size:.0f} B"
