"""Turns the result of a queue inspection into the notes that `status` shows to the operator. Pure.

`in_words` collects them, and each of its helpers yields the notes on one topic. A *label* names a queue as "VHOST
NAME". Faults that the lease holder repairs by itself are reported by `cluster/core/repairs.py` instead.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from rmqcluster.base.amounts import and_more, plural, quantity, size_in_words
from rmqcluster.base.commands import (
    CONVERT,
    PROVISION,
    REMOVE_LEFTOVERS,
    Advice,
    Command,
    orderly_restart,
)
from rmqcluster.base.steps import steps
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues import facts as queue_facts
from rmqcluster.cluster.core.queues import growth, migration, part_faults, plugin_data, temporary
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.helpers import helpers, served_by
from rmqcluster.cluster.core.queues.room import Withheld, reason, remedy
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

LEFTOVERS_SHOWN = 8  # as many as fit into a note together with its command
LIST_CHARACTERS = 180  # a note is cut off at 400 characters, which must leave room for the command at its end
EXAMPLE_CHARACTERS = 75
REASON_CHARACTERS = 100
STUCK_LABELS_MAX = 50  # limited, because the labels are sent with every announcement
LABEL_CHARACTERS = 150
BIGGEST_SHOWN = 2
ROWS_SHOWN = 3
# Overload looks the same as a stuck queue, which is also why the lease holder restarts no member by itself.
UNLESS_SLOW = "rule out overload, then "
# A stream's replica tells its writer the address that its own host's name resolves to. No restart corrects that.
UNLESS_BLOCKED = "rule out overload, blocked ports 6000 to 6500, and an old address in DNS or /etc/hosts, then "
LOST_REPLICAS = 'if the other replicas are lost, see "A queue has lost most of its replicas" in docs/troubleshooting.md'
PRUNE = Advice("to remove them: ", Command("provision --prune"))


def full(report: QueueReport, before: frozenset[str]) -> frozenset[str]:
    """Return the labels of the queues that count as refusing publishers because of their length limit.

    `before` is the previous result. A queue counts from when it reaches its limit until a fifth of that is free again,
    so that the note does not come and go.
    """
    return frozenset(
        queue.label
        for queue in report.queues
        if queue.limit is not None
        and (queue.length >= queue.limit or (queue.label in before and queue.length > 0.8 * queue.limit))
    )


def in_words(
    report: QueueReport, default: int = 3, refusing: frozenset[str] = frozenset(), alarms: Iterable[str] = ()
) -> tuple[QueueNote, ...]:
    """Return the notes about this inspection, topic by topic, with the most urgent topics first.

    `default` is the default number of replicas, `refusing` is the result of `full`, and `alarms` are the brokers'
    resource alarms.
    """
    return (
        *_conversion(report),
        *_room(report, frozenset(alarms)),
        *part_faults.notes(report),
        *_stranded(report),
        *_stuck(report),
        *plugin_data.notes(report.plugin_data),
        *_refused(report, default),
        *_replicas(report, default),
        *_unproven(report),
        *_withheld(report, default),
        *_messages(report, refusing),
        *migration.notes(report.migration),
        *_definitions(report),
    )


def _conversion(report: QueueReport) -> Iterator[QueueNote]:
    """Yield a note if helper queues show that a conversion is unfinished."""
    if helper_queues := sorted(helpers(report), key=served_by):
        text = f"conversion UNFINISHED: {_listed(map(served_by, helper_queues))}"
        if with_messages := [helper for helper in helper_queues if helper.messages]:
            count = quantity(sum(helper.messages for helper in with_messages), "message")
            vhost = with_messages[0].vhost
            text += f"; helper queues hold {count}, and clients of {vhost} may be kept out so that none is overtaken"
        yield QueueNote(text, Advice("to finish it: ", CONVERT), NoteKind.CONVERTING)


def _stranded(report: QueueReport) -> Iterator[QueueNote]:
    """Yield a note for each lost member whose temporary queues the janitors have not removed in time."""
    for queues in report.stranded:
        if queues.is_recent:
            continue
        count = _many(queues.count, "temporary queue")
        clients = f"clients of {_listed(queues.labels)[:EXAMPLE_CHARACTERS]}"
        if queues.exchanges:
            clients += f", and publishers to {_listed(queues.exchanges)[:EXAMPLE_CHARACTERS]}"
        yield QueueNote(
            f"{count} of {queues.node} left behind; BLOCKED are {clients}",
            f"if this lasts, bring that member back, and see {temporary.SETTING} in docs/timing.md",
            NoteKind.REFUSING,
        )


def _stuck(report: QueueReport) -> Iterator[QueueNote]:
    """Yield notes that advise a restart for stuck queues, except for those that the lease holder repairs."""
    to_repair = part_faults.replicas_to_repair(report)

    def needs_operator(queue: QueueFacts) -> bool:
        """Tell whether the queue has a stuck replica that no repair covers."""
        return not queue.untracked and any((queue.vhost, queue.name, node) not in to_repair for node in queue.stuck)

    stalled = tuple(filter(needs_operator, queue_facts.stalled(report)))
    stalled_set = set(stalled)
    lagging = tuple(queue for queue in _sorted(report) if needs_operator(queue) and queue not in stalled_set)
    for queues, headline in (
        (stalled, "STUCK, nothing is confirmed"),
        (lagging, "STUCK replicas, a majority confirms"),
    ):
        if queues:
            nodes = sorted({node for queue in queues for node in _suspects(queue)})
            fix = f"restart {', then '.join(nodes)}" + (", one at a time, until it clears" if len(nodes) > 1 else "")
            is_only_streams = all(queue.kind is QueueKind.STREAM for queue in queues)
            yield QueueNote(
                f"{headline}: {_listed(queue.label for queue in queues)}",
                Advice(f"{UNLESS_BLOCKED if is_only_streams else UNLESS_SLOW}{fix}: ", orderly_restart(nodes[0])),
                NoteKind.STUCK,
            )


def stuck_labels(report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the queues that a note calls STUCK, whether or not the lease holder repairs them."""
    names = {(queue.vhost, queue.name) for queue in report.queues if queue.stuck or queue.untracked}
    names |= {(vhost, name) for vhost, name, _ in part_faults.replicas_to_repair(report)}
    return tuple(announced_label(vhost, name) for vhost, name in sorted(names)[:STUCK_LABELS_MAX])


def announced_label(vhost: str, name: str) -> str:
    """Return a queue's label as it appears in an announcement: printable, and of limited length."""
    return printable(f"{vhost} {name}")[:LABEL_CHARACTERS]


def _unproven(report: QueueReport) -> Iterator[QueueNote]:
    """Yield a note about replicas that were down, and have not yet been seen to advance."""
    if labels := sorted(queue.label for queue in report.queues if queue.unproven and queue.leader is not None):
        yield QueueNote(
            f"replicas are back, but not yet seen to catch up: {_listed(labels)}", "wait for the next inspection"
        )


def _suspects(queue: QueueFacts) -> frozenset[str]:
    """Return the members to restart for a stuck queue: its stuck followers, or else all its members.

    A leader that commits nothing may only be waiting for its followers.
    """
    return frozenset(node for node in queue.stuck if node != queue.leader) or queue.members


def _replicas(report: QueueReport, default: int) -> Iterator[QueueNote]:
    """Yield notes about missing replicas and leaders, classic queues that are down, and stray replicas."""
    leaderless = queue_facts.leaderless(report)
    by_replica_counts = Counter(
        (len(queue.online - queue.incomplete), queue_facts.wanted(queue, report, default))
        for queue in _short(report, default)
    )
    shortages = [
        f"{_many(queue_count, 'queue')} at {online}/{wanted} replicas"
        for (online, wanted), queue_count in sorted(by_replica_counts.items())
    ]
    if shortages:
        shortages[0] += f", {len(leaderless)} leaderless"
        yield from (QueueNote(text, kind=NoteKind.SHORT) for text in shortages)
    elif leaderless:
        yield QueueNote(f"all replicas present, {len(leaderless)} leaderless")
    standing = sorted(queue.label for queue in part_faults.without_majority(report))
    if standing:
        yield QueueNote(
            f"no leader has a majority of working replicas: {_listed(standing)}", LOST_REPLICAS, NoteKind.LEADERLESS
        )
    # A restart does not help the queues above, and would stop their last sound replica.
    lasting = {queue.label for queue in leaderless if queue.stays_leaderless and not queue.untracked}
    if lasting_labels := sorted(lasting.difference(standing)):
        yield QueueNote(
            f"no leader for over a minute though a majority of their members runs: {_listed(lasting_labels)}",
            steps(
                Advice(
                    f"{UNLESS_SLOW}restart the members in turn, the first with: ", orderly_restart(min(report.members))
                ),
                "last resort, which loses their messages: delete and declare these queues again",
            ),
            NoteKind.LEADERLESS,
        )
    classic = [queue for queue in _sorted(report) if not queue.is_replicated and queue.durable]
    for node in sorted({queue.leader for queue in classic if queue.leader is not None} - report.running):
        labels = [queue.label for queue in classic if queue.leader == node]
        yield QueueNote(f"{_many(len(labels), 'classic queue')} DOWN with {node}: {_listed(labels)}")
    if strays := queue_facts.strays(report):
        count = _many(len(strays), "replica")
        nodes = ", ".join(sorted({node for _, node in strays}))
        yield QueueNote(f"{count} still listed on {nodes}, no longer a member", kind=NoteKind.STRAYS)


def _short(report: QueueReport, default: int) -> list[QueueFacts]:
    """Return the queues that lack running replicas, except those that only lack room for extra ones."""
    without_room = {replica.queue.label for replica in growth.withheld(report, default)}
    return [
        queue
        for queue in queue_facts.short(report, default)
        if queue.label not in without_room
        or queue.online - queue.incomplete != queue.members
        or growth.lacks_redundancy(queue, report, default)
    ]


def _refused(report: QueueReport, default: int) -> Iterator[QueueNote]:
    """Yield a note about replicas that RabbitMQ keeps refusing, with its reason for the first of them."""
    if refused := growth.refused(report, default):
        queue, node, why = refused[0]
        first = f"{queue.label[:EXAMPLE_CHARACTERS]} on {node} ({printable(why)[:REASON_CHARACTERS]})"
        advice = steps(
            Advice(f"remove the cause, which the log of {node} should show: ", Command(f"logs {node}")),
            Advice("if it shows none, restart that broker: ", Command(f"restart-broker {node}")),
        )
        yield QueueNote(f"growth KEEPS FAILING: {first}{and_more(len(refused) - 1)}", advice)


def _withheld(report: QueueReport, default: int) -> Iterator[QueueNote]:
    """Yield notes about replicas that are not added for lack of disk space.

    A queue that keeps its redundancy should not degrade the verdict, which would keep `up` from changing anything. Its
    note therefore has the harmless kind DRIFT.
    """
    withheld = growth.withheld(report, default)
    if for_redundancy := [replica for replica in withheld if growth.lacks_redundancy(replica.queue, report, default)]:
        yield QueueNote(_why_withheld(for_redundancy, "queue"), remedy(for_redundancy[0]))
    extra = [replica for replica in withheld if not growth.lacks_redundancy(replica.queue, report, default)]
    for kind, noun, cost in (
        (QueueKind.QUORUM, "queue", "such a queue survives the loss of fewer members than the cluster does"),
        (QueueKind.STREAM, "stream", "a member without a replica refuses a stream's consumers"),
    ):
        if of_kind := [replica for replica in extra if replica.queue.kind is kind]:
            yield QueueNote(f"{_why_withheld(of_kind, noun)}; {cost}", remedy(of_kind[0]), NoteKind.DRIFT)


def _why_withheld(replicas: list[Withheld], noun: str) -> str:
    count = len({replica.queue.label for replica in replicas})
    return f"replicas of {_many(count, noun)} WITHHELD: {reason(replicas[0])}"


def _messages(report: QueueReport, refusing: frozenset[str]) -> Iterator[QueueNote]:
    """Yield notes about full queues, deleted queues, leftovers and dead letters."""
    if full_queues := [queue for queue in _sorted(report) if queue.label in refusing]:
        yield _full_note(full_queues)
    if report.absent:
        count = _many(len(report.absent), "queue")
        yield QueueNote(f"{count} of the definitions file DELETED: {_listed(report.absent)}", kind=NoteKind.DELETED)
    if report.leftovers:
        count = _many(len(report.leftovers), "leftover")
        names = _listed(report.leftovers, LEFTOVERS_SHOWN)
        yield QueueNote(f"{count} of an earlier configuration: {names}", PRUNE, NoteKind.LEFTOVERS)
    if dead_letter_queues := [queue for queue in _sorted(report) if queue.dead_letters and queue.messages]:
        count = _many(sum(queue.messages for queue in dead_letter_queues), "dead letter")
        queue_names = _listed(queue.label for queue in dead_letter_queues)
        advice = f"find out why the messages in {queue_names} were dead-lettered"
        yield QueueNote(f"{count} in {queue_names}", advice, NoteKind.DEAD_LETTERS)


def _full_note(queues: list[QueueFacts]) -> QueueNote:
    """Return the note about these full queues. Consumers cannot take the messages that a queue holds back."""
    lengths = (
        f"{queue.label} ({queue.length:,} of {queue.limit:,} messages"
        + (f", {queue.held_back:,} of them dead letters or delayed)" if queue.held_back else ")")
        for queue in queues
    )
    remedies = []
    if waiting := [queue.label for queue in queues if queue.messages >= queue.held_back]:
        remedies.append(f"start the consumers of {_listed(waiting)}")
    if holding := [queue.label for queue in queues if queue.messages < queue.held_back]:
        remedies.append(f"repair the dead letters' route, or the failing consumers, of {_listed(holding)}")
    return QueueNote(f"FULL, publishers are refused: {_listed(lengths)}", ", and ".join(remedies), NoteKind.FULL)


def _definitions(report: QueueReport) -> Iterator[QueueNote]:
    """Yield notes about drift from the definitions, and about leftovers of earlier definitions."""
    if report.drift:
        count = _many(len(report.drift), "difference")
        rows = _rows(report.drift)
        advice = Advice("to apply the definitions: ", PROVISION)
        yield QueueNote(f"{count} from the definitions: {rows}", advice, NoteKind.DRIFT)
    if report.other_leftovers:
        count = _many(len(report.other_leftovers), "leftover")
        rows = _rows(report.other_leftovers)
        advice = Advice("to remove those that are empty and unused: ", REMOVE_LEFTOVERS)
        yield QueueNote(f"{count} of earlier definitions: {rows}", advice, NoteKind.OTHER_LEFTOVERS)


def _rows(rows: tuple[str, ...]) -> str:
    """Join as many of the first few rows as fit into a note, and say how many more there are."""
    shown = [row[:LIST_CHARACTERS] for row in rows[:ROWS_SHOWN]]
    while len(", ".join(shown)) > LIST_CHARACTERS:
        shown.pop()
    return ", ".join(shown) + and_more(len(rows) - len(shown))


def _room(report: QueueReport, alarms: frozenset[str]) -> Iterator[QueueNote]:
    """Yield notes that explain the resource alarms: how each member stands to its limit, and the largest queues."""
    for alarm in sorted(report.room.keys() & alarms):
        kind, _, node = alarm.partition(" ")
        size, limit = map(size_in_words, report.room[alarm])
        yield QueueNote(f"{node}: {size} {'free' if kind == 'disk' else 'of memory used'}, limit {limit}")
    largest = sorted((queue for queue in report.queues if queue.size_bytes), key=lambda queue: -queue.size_bytes)[
        :BIGGEST_SHOWN
    ]
    if alarms and largest:
        rows = (
            f"{queue.label} {size_in_words(queue.size_bytes)}, {quantity(queue.messages, 'message')}"
            for queue in largest
        )
        yield QueueNote(f"biggest backlogs: {'; '.join(rows)}")


def _sorted(report: QueueReport) -> list[QueueFacts]:
    return sorted(report.queues, key=lambda queue: (queue.vhost, queue.name))


def _many(number: int, thing: str) -> str:
    """Return a number with its noun, as in "2 queues"."""
    return f"{number} {plural(number, thing)}"


def _listed(labels: Iterable[str], limit: int = 4) -> str:
    """Join the first few labels, and say how many more there are.

    A virtual host is named only where it changes, as in "/fog audit, mail, tmp".
    """
    shown: list[str] = []
    previous_vhost = None
    all_labels = list(labels)
    for label in all_labels[:limit]:
        if shown and len(", ".join((*shown, label))) > LIST_CHARACTERS:
            break
        vhost, _, name = label.partition(" ")
        shown.append(name if vhost == previous_vhost else label)
        previous_vhost = vhost
    rest = f" and {len(all_labels) - len(shown):,} more" if len(all_labels) > len(shown) else ""
    return ", ".join(shown) + rest
