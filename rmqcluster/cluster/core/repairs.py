"""The repairs that the lease holder carries out by itself: when one is due, and how it is reported. Pure.

Each is a kind of operation of its own, so that members announce which of them they know. The brokers remember the
tries, so they still count when the lease moves.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from rmqcluster.base.commands import HOW_TO_RESTART, Advice, Command, with_names
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.queues import damaged_streams, part_faults
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

TRIES_MAX = 3
RETRY_SECONDS = 20.0  # from a try to the inspection that may start the next
PLUGIN_COUNTED_SECONDS = 300.0  # most network cuts stop such a plugin again
LIST_CHARACTERS = 80  # a note is cut at 400, and its command comes last
COMMAND_CHARACTERS = 180
MOVE_COORDINATOR = (
    "{ok, All, Leader} = ra:members({rabbit_stream_coordinator, node()}), "
    "ra:transfer_leadership(Leader, hd(All -- [Leader]))."
)
START_REPLICAS = (
    "[ra:restart_server(quorum_queues, {R, node()}) || Q <- rabbit_amqqueue:list(), {R, _} <- [amqqueue:get_pid(Q)]]."
)
START_SHOVELS = "supervisor:restart_child(rabbit_shovel_sup, rabbit_shovel_dyn_worker_sup_sup)."
# It moves the files of a vhost only if one more start fails.
SET_VHOSTS_ASIDE = (
    'S = fun rabbit_vhost_sup_sup:start_vhost/1, [{file:rename(D, lists:concat([D, ".kept-", os:system_time()])), '
    "S(V)} || V <- rabbit_vhost:list_names(), {error, {shutdown, _}} <- [S(V)], "
    "D <- [rabbit_vhost:msg_store_dir_path(V)]]."
)


@dataclass(frozen=True, slots=True)
class Repair:
    """One row. `affected` names what needs it, and only on evidence that has lasted."""

    kind: OperationKind
    affected: Callable[[q.QueueReport], tuple[str, ...]]
    fault: str
    by_hand: Callable[[str, str, str], str]  # for a node, a virtual host and a name
    last_resort: QueueNote | None = None  # shown once the tries are used up
    at_once: int = 200
    counted_seconds: float = 3600.0  # how long a try counts towards `TRIES_MAX`
    caution: str = ""  # precedes `by_hand` wherever it is advised


# The smallest comes first.
REPAIRS = (
    Repair(
        OperationKind.RESTART_LISTENERS,
        partial(part_faults.to_restart, PartKind.LISTENER),
        "a listener has died",
        lambda node, _, port: f"make sure that no other process uses port {port}, and restart {node}. {HOW_TO_RESTART}",
    ),
    Repair(
        OperationKind.RESTART_REPLICAS,
        partial(part_faults.to_restart, PartKind.REPLICA),
        "a replica has stopped",
        lambda *_: f"run on that member: rabbitmqctl eval '{START_REPLICAS}'",
    ),
    Repair(
        OperationKind.RESTART_VHOSTS,
        partial(part_faults.to_restart, PartKind.VHOST),
        "a vhost is down",
        lambda node, vhost, _: with_names("run: rabbitmqctl restart_vhost", node=node, vhost=vhost),
        QueueNote(
            "its files may be damaged",
            "last resort, which EMPTIES a member's classic queues in each vhost that cannot start: "
            f"run there: rabbitmqctl eval '{SET_VHOSTS_ASIDE}'",
            NoteKind.STUCK,
        ),
    ),
    Repair(
        OperationKind.RESTART_SHOVELS,
        partial(part_faults.to_restart, PartKind.SHOVELS),
        "the shovel plugin has stopped",
        lambda *_: f"run on that member: rabbitmqctl eval '{START_SHOVELS}'",
        counted_seconds=PLUGIN_COUNTED_SECONDS,
    ),
    Repair(
        OperationKind.RESTART_FEDERATION,
        partial(part_faults.to_restart, PartKind.FEDERATION),
        "the federation plugin has stopped",
        lambda node, *_: f"restart {node}. {HOW_TO_RESTART}",
        counted_seconds=PLUGIN_COUNTED_SECONDS,
    ),
    Repair(
        OperationKind.REPAIR_STREAMS,
        q.untracked_streams,
        "the stream coordinator has lost track of a replica",
        lambda *_: f"run on any member: rabbitmqctl eval '{MOVE_COORDINATOR}'",
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        part_faults.to_rebuild,
        "a replica keeps crashing",
        lambda node, vhost, name: with_names(
            "delete that replica with its files: rabbitmq-queues delete_member", name, node, vhost=vhost
        ),
        at_once=1,
        counted_seconds=86400.0,
    ),
    Repair(
        OperationKind.REBUILD_REPLICA,
        damaged_streams.to_rebuild,
        "a stream's replica is damaged",
        lambda node, vhost, name: with_names(
            "delete that replica with its files: rabbitmq-streams delete_replica", name, node, vhost=vhost
        ),
        at_once=1,
        counted_seconds=86400.0,
        caution="only if another member delivers the whole stream, ",
    ),
)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A repair that an inspection calls for, and the affected things that have had the same number of tries."""

    repair: Repair
    labels: tuple[str, ...]
    parts: tuple[DownPart, ...]  # those with these labels; a stream is not a part
    tries: int
    has_rested: bool

    def __str__(self) -> str:
        names = u.listed(self.labels)
        shown = names if len(names) <= LIST_CHARACTERS else f"{names[: LIST_CHARACTERS - 3]}..."
        return f"{self.repair.fault}: {shown}"

    @property
    def by_hand(self) -> str:
        """The advice for the first part. Names that would be cut short are left for the operator to fill in."""
        named = (self.repair.by_hand(part.node, part.vhost, part.name) for part in self.parts)
        return next((do for do in named if len(do) <= COMMAND_CHARACTERS), self.repair.by_hand("NODE", "VHOST", "NAME"))


@q.cache_last
def diagnose(report: q.QueueReport) -> tuple[Diagnosis, ...]:
    """Lists the repairs that this inspection calls for, in the order of `REPAIRS`."""
    return tuple(diagnosis for repair in REPAIRS for diagnosis in _diagnoses(repair, report))


def _diagnoses(repair: Repair, report: q.QueueReport) -> Iterator[Diagnosis]:
    groups: dict[tuple[int, bool], list[str]] = {}
    for label in repair.affected(report):
        ages = (report.repair_tries or {}).get((repair.kind, label), ())
        groups.setdefault((len(ages), all(age >= RETRY_SECONDS for age in ages)), []).append(label)
    by_label = {part.label: part for part in report.down_parts}
    for (tries, has_rested), labels in sorted(groups.items()):
        parts = tuple(by_label[label] for label in labels if label in by_label)
        yield Diagnosis(repair, tuple(labels), parts, tries, has_rested)


def next_tries(report: q.QueueReport) -> Iterator[Diagnosis]:
    """Lists what may be tried now, each cut to the size of one operation."""
    for diagnosis in diagnose(report):
        if report.repair_tries is not None and diagnosis.tries < TRIES_MAX and diagnosis.has_rested:
            size = diagnosis.repair.at_once
            yield replace(diagnosis, labels=diagnosis.labels[:size], parts=diagnosis.parts[:size])


def due(o: Observation) -> Diagnosis | None:
    """Chooses the repair to begin now, if any."""
    if o.queues is None or not u.is_current(o):
        return None
    return next((diagnosis for diagnosis in next_tries(o.queues) if not _obstacle(o, diagnosis.repair.kind)), None)


def is_awaited_by_join(o: Observation) -> bool:
    """Is a repair due, and does the join under way wait only for queues that need one?"""
    if o.queues is None or due(o) is None:
        return False
    broken = {(vhost, name) for vhost, name, _ in part_faults.replicas_to_repair(o.queues)}
    sound = tuple(queue for queue in o.queues.queues if not queue.untracked and (queue.vhost, queue.name) not in broken)
    return u.arrived_subject(replace(o, queues=replace(o.queues, queues=sound))) is not None


def notes(o: Observation, diagnoses: tuple[Diagnosis, ...]) -> Iterator[QueueNote]:
    """Reports each fault, with a command only if the monitor will not repair it."""
    for diagnosis in diagnoses:
        repair = diagnosis.repair
        fault = f"STUCK, {diagnosis}"
        if diagnosis.tries >= TRIES_MAX:
            source = Command("logs" if diagnosis.parts else "history")
            do = steps(Advice("look for the cause: ", source), f"{repair.caution}{diagnosis.by_hand}")
            yield QueueNote(f"{fault}; the monitor gave up after {TRIES_MAX} repairs", do, NoteKind.STUCK)
            if repair.last_resort is not None:
                yield repair.last_resort
        elif obstacle := _obstacle(o, repair.kind):
            caution = "only if its log shows damaged files, " if KINDS[repair.kind].destructive else ""
            do_by_hand = (repair.caution or caution) + diagnosis.by_hand
            yield QueueNote(f"{fault}; not repaired {obstacle}", do_by_hand, NoteKind.STUCK)
        else:
            yield QueueNote(fault, kind=NoteKind.REPAIR_DUE)


def _obstacle(o: Observation, kind: OperationKind) -> str:
    if o.disk.adopting:
        return "before the cluster is adopted"
    if not _is_known_to_all(o, kind):
        return "beside an older or silent member"
    versions = {o.broker.version, *(announced.version for announced in e.others(o).values())}
    if KINDS[kind].destructive and (len(versions) > 1 or None in versions):
        return "while the RabbitMQ versions differ"
    return ""


def _is_known_to_all(o: Observation, kind: OperationKind) -> bool:
    """Has every member that runs announced this kind? An older release would take its record for absent."""
    others = e.others(o)
    are_heard = u.usable(o) - {o.me} <= others.keys()
    return are_heard and all(kind.value in announced.operations for announced in others.values())
