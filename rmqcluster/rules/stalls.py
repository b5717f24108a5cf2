"""Whether a member that is not registered has stopped making progress. Pure."""

from rmqcluster.core import evidence as e
from rmqcluster.core.model import BrokerPhase, Decision, Observation
from rmqcluster.core.records import NO_MAJORITY, STOPPING

STALLED_SECONDS = 60.0
EXPLAINED = (STOPPING, NO_MAJORITY, "twin")  # states for which the status has its own advice


def stall(o: Observation, decision: Decision) -> str:
    """What this member has been waiting for since its broker last changed phase; "" while that is recent."""
    if decision.held is not None or decision.state in EXPLAINED or e.registers(o):
        return ""
    if o.broker.phase is BrokerPhase.DOWN and e.operation(o) is not None:
        return ""  # it waits for its turn, and an operation has a deadline
    is_long = o.waited(max(o.started_at, o.broker.since), STALLED_SECONDS)
    what = "not registered" if o.broker.phase is BrokerPhase.READY else "not ready after more than a minute"
    return f"{what}: {decision.reason}" if is_long else ""
