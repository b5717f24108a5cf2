"""What cannot be undone, in one place. No rule may request it because something is unknown."""

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import BrokerPhase, Observation, Stage
from rmqcluster.cluster.core.operations import KINDS, OperationKind

ALWAYS = (a.ForgetName, a.RemoveMember, a.SetAside, a.JoinByCommand)


def is_destructive(action: object, o: Observation) -> bool:
    """Does it destroy data, stop a proven member's broker, or remove a member? One that is stopping does not count.

    `LoadTables` only asks: `mnesia.why_not_load` decides on the brokers' answers then.
    """
    if isinstance(action, a.StartBroker):
        return action.fresh and o.disk.has_data
    if isinstance(action, a.StopBroker | a.KillBroker | a.AbortBroker):
        proven = o.disk.marker is not None and o.disk.marker.stage is Stage.MEMBER
        stops = o.stop_asked_at is not None or o.broker.phase is BrokerPhase.STOPPING
        return not stops and (proven or o.disk.marker is None) and o.disk.has_data
    if isinstance(action, a.Perform):
        recovers = action.operation.kind is OperationKind.RECOVER
        return recovers or (action.part == 1 and KINDS[action.operation.kind].destructive)
    if isinstance(action, a.StartOperation):
        return KINDS[action.kind].destructive
    return isinstance(action, ALWAYS)
