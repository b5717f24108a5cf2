"""Defines which of the rules' actions are *destructive*: they put a member's data, broker or membership at risk.

No rule may return such an action because something is unknown, and the agent drops one whose observation is stale.
"""

from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.model import BrokerPhase, Observation, Stage
from rmqcluster.cluster.core.operations import KINDS, OperationKind

# The actions that are destructive in any situation.
ALWAYS = (actions.ForgetName, actions.RemoveMember, actions.ArchiveData, actions.JoinByCommand, actions.StepAside)


def is_destructive(action: object, o: Observation) -> bool:
    """Tell whether the action destroys or archives data, stops a member's broker, or removes a member.

    For an operation, `KINDS` decides. Of a destructive kind, the request and the first step count, and of a `recover`
    every step does.

    Stopping a broker does not count if it is stopping anyway, or if its disk is blank or still marked as founding or
    joining.

    `LoadTables` does not count either, because it first only asks the brokers; `mnesia.why_not_load` then decides on
    their answers.
    """
    if isinstance(action, actions.StartBroker):
        return action.fresh and o.disk.has_data
    if isinstance(action, actions.StopBroker | actions.KillBroker | actions.AbortBroker):
        is_member = o.disk.marker is not None and o.disk.marker.stage is Stage.MEMBER
        stops_anyway = o.stop_asked_at is not None or o.broker.phase is BrokerPhase.STOPPING
        return not stops_anyway and (is_member or o.disk.marker is None) and o.disk.has_data
    if isinstance(action, actions.Perform):
        is_recovery = action.operation.kind is OperationKind.RECOVER
        return is_recovery or (action.part == 1 and KINDS[action.operation.kind].destructive)
    if isinstance(action, actions.StartOperation):
        return KINDS[action.kind].destructive
    return isinstance(action, ALWAYS)
