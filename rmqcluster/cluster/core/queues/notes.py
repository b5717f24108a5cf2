"""The result of one queue inspection as notes for the operator. Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator

from rmqcluster.base.commands import CONVERT, HOW_TO_RESTART, PROVISION, REMOVE_LEFTOVERS, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth, migration, part_faults, plugin_data, temporary
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport
from rmqcluster.cluster.core.queues.helpers import helpers, served_by
from rmqcluster.cluster.core.queues.room import Withheld, reason, remedy, size_in_words
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

LEFTOVERS_SHOWN = 8  # so many fit into a remark with the command
LIST_CHARACTERS = 180  # a note is cut at 400, and its command comes last
EXAMPLE_CHARACTERS = 75
STUCK_LABELS_MAX = 50  # they are in every announcement
LABEL_CHARACTERS = 150
BIGGEST_SHOWN, ROWS_SHOWN = 2, 3
UNLESS_SLOW = "rule out overload, then "  # it looks the same, so the monitor restarts no member
PRUNE = Advice("to remove them: ", Command("provision --prune"))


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
) -> tuple[QueueNote, ...]:
    """What an operator has to know about the queues, worst first; () when there is nothing to report."""
    return (
        *_conversion(report),
        *_room(report, frozenset(alarms)),
        *part_faults.notes(report),
        *_stranded(report),
        *_stuck(report),
        *plugin_data.notes(report.plugin_data),
        *_replicas(report, default),
        *_unproven(report),
        *_withheld(report, default),
        *_messages(report, refusing),
        *migration.notes(report.migration),
        *_definitions(report),
    )


def _conversion(report: QueueReport) -> Iterator[QueueNote]:
    if begun := sorted(helpers(report), key=served_by):
        words = f"conversion UNFINISHED: {_listed(map(served_by, begun))}"
        if waiting := [helper for helper in begun if helper.messages]:
            count, vhost = _many(sum(helper.messages for helper in waiting), "message"), waiting[0].vhost
            words += f"; helper queues hold {count}, and clients of {vhost} may be kept out so that none is overtaken"
        yield QueueNote(words, Advice("to finish it: ", CONVERT), NoteKind.CONVERTING)


def _stranded(report: QueueReport) -> Iterator[QueueNote]:
    for queues in report.stranded:
        if queues.is_recent:
            continue
        count = _many(queues.count, "temporary queue")
        clients = f"clients of {_listed(queues.labels)[:EXAMPLE_CHARACTERS]}"
        if queues.exchanges:
            clients += f", and publishers to {_listed(queues.exchanges)[:EXAMPLE_CHARACTERS]}"
        yield QueueNote(
            f"{count} of {queues.node} left behind; BLOCKED are {clients}",
            f"if this lasts, bring that member back, and see {temporary.SETTING} in docs/connect.md",
            NoteKind.REFUSING,
        )


def _stuck(report: QueueReport) -> Iterator[QueueNote]:
    """Advises restarts, except for what `core.repairs` reports."""
    repaired = part_faults.replicas_to_repair(report)

    def is_left(queue: QueueFacts) -> bool:
        return not queue.untracked and any((queue.vhost, queue.name, node) not in repaired for node in queue.stuck)

    stalled = tuple(filter(is_left, q.stalled(report)))
    stopped = set(stalled)
    lagging = tuple(queue for queue in _sorted(report) if is_left(queue) and queue not in stopped)
    for queues, words in ((stalled, "STUCK, nothing is confirmed"), (lagging, "STUCK replicas, a majority confirms")):
        if queues:
            nodes = sorted({node for one in queues for node in _suspects(one)})
            fix = f"restart {', then '.join(nodes)}" + (", one at a time, until it clears" if len(nodes) > 1 else "")
            yield QueueNote(
                f"{words}: {_listed(one.label for one in queues)}",
                f"{UNLESS_SLOW}{fix}. {HOW_TO_RESTART}",
                NoteKind.STUCK,
            )


def stuck_labels(report: QueueReport) -> tuple[str, ...]:
    """Names the queues that a note calls STUCK, whether or not the monitor repairs them."""
    names = {(queue.vhost, queue.name) for queue in report.queues if queue.stuck or queue.untracked}
    names |= {(vhost, name) for vhost, name, _ in part_faults.replicas_to_repair(report)}
    return tuple(announced_label(vhost, name) for vhost, name in sorted(names)[:STUCK_LABELS_MAX])


def announced_label(vhost: str, name: str) -> str:
    return printable(f"{vhost} {name}")[:LABEL_CHARACTERS]


def _unproven(report: QueueReport) -> Iterator[QueueNote]:
    if labels := sorted(queue.label for queue in report.queues if queue.unproven and queue.leader is not None):
        yield QueueNote(
            f"replicas are back, but not yet seen to catch up: {_listed(labels)}", "wait for the next inspection"
        )


def _suspects(queue: QueueFacts) -> frozenset[str]:
    """A leader that commits nothing may only be waiting for its followers."""
    return frozenset(node for node in queue.stuck if node != queue.leader) or queue.members


def _replicas(report: QueueReport, default: int) -> Iterator[QueueNote]:
    lost = q.leaderless(report)
    by_state = Counter((len(one.online), q.wanted(one, report, default)) for one in q.short(report, default))
    short = [f"{_many(n, 'queue')} at {have}/{want} replicas" for (have, want), n in sorted(by_state.items())]
    if short:
        short[0] += f", {len(lost)} leaderless"
        yield from (QueueNote(words, kind=NoteKind.SHORT) for words in short)
    elif lost:
        yield QueueNote(f"all replicas present, {len(lost)} leaderless")
    if lasting := [queue.label for queue in lost if queue.stays_leaderless and not queue.untracked]:
        yield QueueNote(
            f"no leader for over a minute though a majority of their members runs: {_listed(lasting)}",
            steps(
                f"{UNLESS_SLOW}restart the members in turn. {HOW_TO_RESTART}",
                "last resort, which loses their messages: delete and declare these queues again",
            ),
            NoteKind.LEADERLESS,
        )
    classic = [one for one in _sorted(report) if not one.is_replicated and one.durable]
    for node in sorted({one.leader for one in classic if one.leader is not None} - report.running):
        labels = [one.label for one in classic if one.leader == node]
        yield QueueNote(f"{_many(len(labels), 'classic queue')} DOWN with {node}: {_listed(labels)}")
    if gone := q.strays(report):
        count, nodes = _many(len(gone), "replica"), ", ".join(sorted({node for _, node in gone}))
        yield QueueNote(f"{count} still listed on {nodes}, no longer a member", kind=NoteKind.STRAYS)
    replicated = [one for one in _sorted(report) if one.is_replicated]
    if single := [one.label for one in replicated if max(q.target(one, default), len(one.members)) == 1]:
        count = _many(len(single), "single-replica queue")
        yield QueueNote(f"{count}: {_listed(single)}", kind=NoteKind.SINGLE_REPLICA)


def _withheld(report: QueueReport, default: int) -> Iterator[QueueNote]:
    """A stream that keeps its redundancy degrades nothing. It is told as drift, which released members know as such."""
    withheld = growth.withheld(report, default)
    if exposed := [replica for replica in withheld if growth.lacks_redundancy(replica.queue, report, default)]:
        yield QueueNote(_why_withheld(exposed, "queue"), remedy(exposed[0]))
    if further := [replica for replica in withheld if not growth.lacks_redundancy(replica.queue, report, default)]:
        words = f"{_why_withheld(further, 'stream')}; a member without a replica refuses a stream's consumers"
        yield QueueNote(words, remedy(further[0]), NoteKind.DRIFT)


def _why_withheld(replicas: list[Withheld], what: str) -> str:
    count = len({replica.queue.label for replica in replicas})
    return f"replicas of {_many(count, what)} WITHHELD: {reason(replicas[0])}"


def _messages(report: QueueReport, refusing: frozenset[str]) -> Iterator[QueueNote]:
    held = [f"{one.label} ({one.messages} of {one.limit} messages)" for one in _sorted(report) if one.label in refusing]
    if held:
        do = f"start the consumers of {_listed(sorted(refusing))}"
        yield QueueNote(f"FULL, publishers are refused: {_listed(held)}", do)
    if report.absent:
        count = _many(len(report.absent), "queue")
        yield QueueNote(f"{count} of the definitions file DELETED: {_listed(report.absent)}", kind=NoteKind.DELETED)
    if report.leftovers:
        count, words = _many(len(report.leftovers), "leftover"), _listed(report.leftovers, LEFTOVERS_SHOWN)
        yield QueueNote(f"{count} of an earlier configuration: {words}", PRUNE, NoteKind.LEFTOVERS)
    if dead := [one for one in _sorted(report) if one.dead_letters and one.messages]:
        count, where = _many(sum(one.messages for one in dead), "dead letter"), _listed(one.label for one in dead)
        yield QueueNote(
            f"{count} in {where}", f"find out why the messages in {where} were dead-lettered", NoteKind.DEAD_LETTERS
        )


def _definitions(report: QueueReport) -> Iterator[QueueNote]:
    if report.drift:
        count, words = _many(len(report.drift), "difference"), _rows(report.drift)
        do = Advice("to apply the definitions: ", PROVISION)
        yield QueueNote(f"{count} from the definitions: {words}", do, NoteKind.DRIFT)
    if report.other_leftovers:
        count, words = _many(len(report.other_leftovers), "leftover"), _rows(report.other_leftovers)
        do = Advice("to remove them: ", REMOVE_LEFTOVERS)
        yield QueueNote(f"{count} of earlier definitions: {words}", do, NoteKind.OTHER_LEFTOVERS)


def _rows(rows: tuple[str, ...]) -> str:
    """As many whole ones as fit."""
    shown = [row[:LIST_CHARACTERS] for row in rows[:ROWS_SHOWN]]
    while len(", ".join(shown)) > LIST_CHARACTERS:
        shown.pop()
    return ", ".join(shown) + (f" and {len(rows) - len(shown)} more" if len(rows) > len(shown) else "")


def _room(report: QueueReport, alarms: frozenset[str]) -> Iterator[QueueNote]:
    """The cause of a resource alarm: how much is left, and which queues are large."""
    for alarm in sorted(report.room.keys() & alarms):
        kind, _, node = alarm.partition(" ")
        size, limit = map(size_in_words, report.room[alarm])
        yield QueueNote(f"{node}: {size} {'free' if kind == 'disk' else 'of memory used'}, limit {limit}")
    large = sorted((one for one in report.queues if one.size_bytes), key=lambda one: -one.size_bytes)[:BIGGEST_SHOWN]
    if alarms and large:
        rows = (f"{one.label} {size_in_words(one.size_bytes)}, {_many(one.messages, 'message')}" for one in large)
        yield QueueNote(f"biggest backlogs: {'; '.join(rows)}")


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
