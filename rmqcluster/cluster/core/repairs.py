"""The repairs that the lease holder makes by itself: when one is due, and how its fault is reported. Pure.

A queue inspection finds the faults, such as a listener that has died or a replica that keeps crashing. Each repair runs
as an operation, and members announce which kinds of operation their release knows. The same thing gets at most
`TRIES_MAX` tries within its repair's `counted_seconds`, and is left to the operator until one of them is older than
that. The brokers store the tries, so they still count after the lease has moved.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from rmqcluster.base.commands import (
    Advice,
    Command,
    ToolCommand,
    orderly_restart,
    rabbitmqctl,
    with_names,
)
from rmqcluster.base.steps import steps
from rmqcluster.base.text import listed
from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.queues import damaged_replicas, part_faults
from rmqcluster.cluster.core.queues import facts as queue_facts
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

TRIES_MAX = 3
RETRY_SECONDS = 20.0  # the least time between a try and the inspection that may start the next one
PLUGIN_COUNTED_SECONDS = 300.0  # tries to restart a plugin are forgotten soon, because most network cuts stop it again
LIST_CHARACTERS = 80  # a note is cut off at 400 characters, which must leave room for the command at its end
COMMAND_CHARACTERS = 180
# Erlang expressions that the advice tells the operator to run with `rabbitmqctl eval`.
MOVE_COORDINATOR = (
    "{ok, All, Leader} = ra:members({rabbit_stream_coordinator, node()}), "
    "ra:transfer_leadership(Leader, hd(All -- [Leader]))."
)
START_REPLICAS = (
    "[ra:restart_server(quorum_queues, {R, node()}) || Q <- rabbit_amqqueue:list(), {R, _} <- [amqqueue:get_pid(Q)]]."
)
# RabbitMQ adds a member that the coordinator lacks within a minute, with a new log.
REPLACE_COORDINATOR = "C = rabbit_stream_coordinator, ra:remove_member([{C, N} || N <- nodes()], {C, node()})."
START_SHOVELS = "supervisor:restart_child(rabbit_shovel_sup, rabbit_shovel_dyn_worker_sup_sup)."
# This one tries once more to start each vhost, and moves its files aside only if that fails.
SET_VHOSTS_ASIDE = (
    'S = fun rabbit_vhost_sup_sup:start_vhost/1, [{file:rename(D, lists:concat([D, ".kept-", os:system_time()])), '
    "S(V)} || V <- rabbit_vhost:list_names(), {error, {shutdown, _}} <- [S(V)], "
    "D <- [rabbit_vhost:msg_store_dir_path(V)]]."
)


@dataclass(frozen=True, slots=True)
class Repair:
    """One kind of fault and its repair: a row of `REPAIRS`.

    `affected` returns the labels of the things that need the repair. It may rely only on evidence that has lasted over
    several inspections.
    """

    kind: OperationKind
    affected: Callable[[queue_facts.QueueReport], tuple[str, ...]]
    fault: str  # describes the fault to the operator
    # Returns the advice for a manual repair, given a node, a virtual host, and the name of a queue or port.
    by_hand: Callable[[str, str, str], str]
    last_resort: Callable[[str], QueueNote] | None = None  # for a node; shown once the tries are used up
    at_once: int = 200  # how many things one operation repairs at most
    counted_seconds: float = 3600.0  # how long a try counts towards `TRIES_MAX`
    caution: str = ""  # a condition that is put before the advice of `by_hand`


def _delete_replica(words: str, node: str, vhost: str, name: str) -> Advice:
    return Advice("delete that replica with its files: ", ToolCommand(with_names(words, name, node, vhost=vhost)))


# The first repair that is due is made, so the least invasive ones come first.
REPAIRS = (
    Repair(
        OperationKind.RESTART_LISTENERS,
        partial(part_faults.to_restart, PartKind.LISTENER),
        "a listener has died",
        lambda node, _, port: Advice(
            f"make sure that no other process uses port {port}, and restart {node}: ", orderly_restart(node)
        ),
    ),
    Repair(
        OperationKind.RESTART_REPLICAS,
        partial(part_faults.to_restart, PartKind.REPLICA),
        "a replica has stopped",
        lambda node, *_: Advice("run: ", rabbitmqctl(node, f"eval '{START_REPLICAS}'")),
    ),
    Repair(
        OperationKind.RESTART_REPLICAS,
        partial(part_faults.to_restart, PartKind.COORDINATOR),
        "a replica of the stream coordinator is down",
        lambda node, *_: Advice("have RabbitMQ replace it: ", rabbitmqctl(node, f"eval '{REPLACE_COORDINATOR}'")),
        caution="only while it runs on all other members, ",
    ),
    Repair(
        OperationKind.RESTART_VHOSTS,
        partial(part_faults.to_restart, PartKind.VHOST),
        "a vhost is down",
        lambda node, vhost, _: Advice(
            "run: ", ToolCommand(with_names("rabbitmqctl restart_vhost", node=node, vhost=vhost))
        ),
        lambda node: QueueNote(
            "its files may be damaged",
            Advice(
                "last resort, which EMPTIES a member's classic queues in each vhost that cannot start: ",
                rabbitmqctl(node, f"eval '{SET_VHOSTS_ASIDE}'"),
            ),
            NoteKind.STUCK,
        ),
    ),
    Repair(
        OperationKind.RESTART_SHOVELS,
        partial(part_faults.to_restart, PartKind.SHOVELS),
        "the shovel plugin has stopped",
        lambda node, *_: Advice("run: ", rabbitmqctl(node, f"eval '{START_SHOVELS}'")),
        counted_seconds=PLUGIN_COUNTED_SECONDS,
    ),
    Repair(
        OperationKind.RESTART_FEDERATION,
        partial(part_faults.to_restart, PartKind.FEDERATION),
        "the federation plugin has stopped",
        lambda node, *_: Advice(f"restart {node}: ", orderly_restart(node)),
        counted_seconds=PLUGIN_COUNTED_SECONDS,
    ),
    Repair(
        OperationKind.REPAIR_STREAMS,
        queue_facts.untracked_streams,
        "the stream coordinator has lost track of a replica",
        lambda *_: Advice("run: ", ToolCommand(f"rabbitmqctl eval '{MOVE_COORDINATOR}'")),
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        part_faults.to_rebuild,
        part_faults.CRASHING,
        partial(_delete_replica, "rabbitmq-queues delete_member"),
        at_once=1,
        counted_seconds=86400.0,
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        part_faults.diverged_to_rebuild,
        part_faults.DIVERGED,
        partial(_delete_replica, "rabbitmq-queues delete_member"),
        at_once=1,
        counted_seconds=86400.0,
        caution="only while the queue's other replicas run, ",
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        partial(damaged_replicas.to_rebuild, PartKind.LOG),
        "a queue's replica is damaged",
        partial(_delete_replica, "rabbitmq-queues delete_member"),
        at_once=1,
        counted_seconds=86400.0,
        caution="only while the queue's other replicas run, and are sound, ",
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        partial(damaged_replicas.to_rebuild, PartKind.STREAM),
        "a stream's replica is damaged",
        partial(_delete_replica, "rabbitmq-streams delete_replica"),
        at_once=1,
        counted_seconds=86400.0,
        caution="only if another member delivers the whole stream, ",
    ),
)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A repair that an inspection calls for, with those affected things that have had the same number of tries."""

    repair: Repair
    labels: tuple[str, ...]
    parts: tuple[DownPart, ...]  # the parts with these labels; empty for streams that the coordinator has lost track of
    tries: int
    has_rested: bool  # every earlier try is at least `RETRY_SECONDS` old

    def __str__(self) -> str:
        names = listed(self.labels)
        shown = names if len(names) <= LIST_CHARACTERS else f"{names[: LIST_CHARACTERS - 3]}..."
        return f"{self.repair.fault}: {shown}"

    @property
    def by_hand(self) -> str:
        """The advice for a manual repair of the first part whose command is short enough.

        If there is no such part, the advice has placeholders for the operator to fill in.
        """
        advice_per_part = (self.repair.by_hand(part.node, part.vhost, part.name) for part in self.parts)
        return next(
            (advice for advice in advice_per_part if len(advice) <= COMMAND_CHARACTERS),
            self.repair.by_hand("NODE", "VHOST", "NAME"),
        )


@queue_facts.cache_last
def diagnose(report: queue_facts.QueueReport) -> tuple[Diagnosis, ...]:
    """Return the repairs that this inspection calls for, in the order of `REPAIRS`."""
    return tuple(diagnosis for repair in REPAIRS for diagnosis in _diagnoses(repair, report))


def _diagnoses(repair: Repair, report: queue_facts.QueueReport) -> Iterator[Diagnosis]:
    """Yield the things that need this repair, grouped by their number of tries and by whether they have rested."""
    groups: dict[tuple[int, bool], list[str]] = {}
    for label in repair.affected(report):
        ages = (report.repair_tries or {}).get((repair.kind, label), ())
        groups.setdefault((len(ages), all(age >= RETRY_SECONDS for age in ages)), []).append(label)
    by_label = {part.label: part for part in report.down_parts}
    for (tries, has_rested), labels in sorted(groups.items()):
        parts = tuple(by_label[label] for label in labels if label in by_label)
        yield Diagnosis(repair, tuple(labels), parts, tries, has_rested)


def next_tries(report: queue_facts.QueueReport) -> Iterator[Diagnosis]:
    """Yield the repairs that may be tried now, each limited to what one operation handles.

    Nothing is tried while the number of earlier tries is unknown.
    """
    for diagnosis in diagnose(report):
        if report.repair_tries is not None and diagnosis.tries < TRIES_MAX and diagnosis.has_rested:
            size = diagnosis.repair.at_once
            yield replace(diagnosis, labels=diagnosis.labels[:size], parts=diagnosis.parts[:size])


def due(o: Observation) -> Diagnosis | None:
    """Return the repair to begin now, or None."""
    if o.queues is None or not upkeep.is_current(o):
        return None
    return next((diagnosis for diagnosis in next_tries(o.queues) if not _obstacle(o, diagnosis.repair.kind)), None)


def is_awaited_by_join(o: Observation) -> bool:
    """Tell whether a repair is due, and the join under way waits only for long copies or queues that need a repair.

    The join then has to end first, because only one operation runs at a time.
    """
    if o.queues is None or due(o) is None:
        return False
    broken = {(vhost, name) for vhost, name, _ in part_faults.replicas_to_repair(o.queues)}
    complete = (queue for queue in o.queues.queues if not queue.incomplete)
    sound = tuple(queue for queue in complete if not queue.untracked and (queue.vhost, queue.name) not in broken)
    return upkeep.arrived_subject(replace(o, queues=replace(o.queues, queues=sound))) is not None


def notes(o: Observation, diagnoses: tuple[Diagnosis, ...]) -> Iterator[QueueNote]:
    """Yield a note for each fault. It advises a manual repair only if the lease holder has given up, or may not act."""
    for diagnosis in diagnoses:
        repair = diagnosis.repair
        fault = f"STUCK, {diagnosis}"
        if diagnosis.tries >= TRIES_MAX:
            log_command = Command("logs" if diagnosis.parts else "history")
            advice = steps(Advice("look for the cause: ", log_command), Advice(repair.caution, diagnosis.by_hand))
            yield QueueNote(f"{fault}; the monitor gave up after {TRIES_MAX} repairs", advice, NoteKind.STUCK)
            if repair.last_resort is not None:
                yield repair.last_resort(diagnosis.parts[0].node)
        elif obstacle := _obstacle(o, repair.kind):
            caution = "only if its log shows damaged files, " if KINDS[repair.kind].destructive else ""
            manual_advice = Advice(repair.caution or caution, diagnosis.by_hand)
            yield QueueNote(f"{fault}; not repaired {obstacle}", manual_advice, NoteKind.STUCK)
        else:
            yield QueueNote(fault, kind=NoteKind.REPAIR_DUE)


def _obstacle(o: Observation, kind: OperationKind) -> str:
    """Return why this kind of repair may not run, as words that follow "not repaired", or "" if it may."""
    if o.disk.adopting:
        return "before the cluster is adopted"
    if not _is_known_to_all(o, kind):
        return "beside an older or silent member"
    versions = {o.broker.version, *(announced.version for announced in evidence.others(o).values())}
    if KINDS[kind].destructive and (len(versions) > 1 or None in versions):
        return "while the RabbitMQ versions differ"
    return ""


def _is_known_to_all(o: Observation, kind: OperationKind) -> bool:
    """Tell whether all announced nodes know this kind of operation, and none that runs undrained is unannounced.

    An older release would ignore the operation's record, and might begin another operation beside it.
    """
    others = evidence.others(o)
    are_heard = upkeep.usable(o) - {o.me} <= others.keys()
    return are_heard and all(kind.value in announced.operations for announced in others.values())
