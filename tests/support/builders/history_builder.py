"""Events of the lasting history, as three members write them. Times are seconds after `EVENING`."""

from dataclasses import replace
from itertools import count

from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.purges import LossKind, QueueLoss
from rmqcluster.cluster.core.records import Event, event_for
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import IS_ROLLOUT
from tests.support.builders.rule_builder import A, B, C

EVENING = 1_772_323_200.0 + 12 * 3600  # 2026-03-01 12:00Z, so that a night of eleven hours stays within one day
OPERATOR = "operator ann@laptop pid 7"
_numbers = count(1)


def event(at, actor, kind, text="", code="", values=(), **more):
    key = f"{round(1000 * (EVENING + at))}-{next(_numbers)}"
    made = Event(actor, kind, text or kind, at=EVENING + at, id=key, key=key, code=code, values=tuple(values))
    return replace(made, **more)


def serves(at, node, size=3):
    return event(at, node, "serves", f"{node} serves", Code.SERVES, (node, str(size)))


def away(at, node, cause, *missed, by=None, size=3):
    return event(at, by or node, "away", f"{node} is away: {cause}", Code.AWAY, (node, str(size), cause, *missed))


def all_serve(at=0):
    return [serves(at, node) for node in (A, B, C)]


def power_cut(at, node, seconds=20, witness=A):
    return [
        away(at, node, "unseen", by=witness),
        event(at + 4, witness, "RemoveMember", f"LOST {node}: no heartbeat", Code.LOST, (node,)),
        event(at + seconds - 8, node, "start"),
        event(at + seconds - 7, node, "boot"),
        serves(at + seconds, node),
    ]


def note(at, text=""):
    return event(at, A, "rollout", text, Code.ROLLOUT, ("runs",) if text else ())


def operation(at, by, kind, subject="", operation_id="one"):
    begun = event_for(StartOperation(OperationKind(kind), subject, 60.0, by, id=operation_id), A)
    return event(at, by, begun.kind, begun.text, begun.code, begun.values, operation=begun.operation)


def restart_step(at, node):
    """Twenty seconds of a rolling restart."""
    return [
        note(at, f"rmqcluster restart: restart {node}"),
        operation(at + 1, "operator root@container pid 9", "drain", node, f"drain-{at}"),
        away(at + 2, node, "drain"),
        event(at + 3, node, "done", operation=f"drain-{at}"),
        away(at + 4, node, "stop"),
        event(at + 5, node, "stop", code=Code.STOP_REQUESTED),
        event(at + 7, node, "start"),
        event(at + 8, node, "boot"),
        serves(at + 17, node),
    ]


def command(at, name, outcome, seconds, is_rollout=True):
    values = (name, outcome, str(seconds), IS_ROLLOUT if is_rollout else "")
    return event(at, OPERATOR, "command", code=Code.COMMAND, values=values)


def loss(at, queue="orders", messages=20_500, account="shop", node=A, kind=LossKind.PURGE, **more):
    return QueueLoss(f"{next(_numbers):012x}0000", kind, EVENING + at, "/", queue, messages, account, node, **more)


def loss_event(lost, code=Code.LARGE_LOSS, points="points"):
    values = ("1", str(lost.messages or 0), f"{lost.at:.3f}", points)
    return event(lost.at - EVENING, lost.node, lost.kind, code=code, values=values, losses=(lost,))
