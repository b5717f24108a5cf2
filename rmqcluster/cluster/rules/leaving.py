"""Rules for a broker that stops, usually because its supervisor was asked to stop.

If it can, the member first moves its queue leaders away, as an operation. It then shuts its broker down cleanly. The
broker is killed near the end of the *stop budget*, `Policy.stop_seconds`. That budget restarts whenever the shutdown
makes progress, so a large broker gets all the time that its platform allows, up to `STOP_SECONDS_MAX`.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, versions
from rmqcluster.cluster.core.actions import ExitProcess, KillBroker, Leave, StopBroker
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.operations import OperationKind, in_words, stop_preparation_seconds
from rmqcluster.cluster.core.records import EXITING, SET_ASIDE
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.failing_disk import (
    alone_for_long,
    stop_allowed,
    stop_for_disk,
)
from rmqcluster.cluster.rules.set_aside import is_aside, out_of_service, stay_down
from rmqcluster.cluster.rules.shared import AGAIN_SECONDS, ask, broker_down, broker_ready, no_operation, perform
from rmqcluster.errors import ExitCode

LAST_WORDS_SECONDS = 0.5  # the end of the stop budget, which the supervisor keeps for its own exit
ASIDE_STOPPING_SECONDS = 4.0  # a stop may hang on the bad link, and clients wait until the broker has gone
STOPPING_SECONDS = 60.0  # how long a broker may stand still in a shutdown that nobody asked its supervisor for
METADATA_SECONDS = 32.0  # without a majority, classic queues wait 30 s for Khepri before they close their files
STOP_SECONDS_MAX = 600.0  # ends even a busy shutdown, which may be going in circles


def stop_requested(o: Observation) -> bool:
    return o.stop_asked_at is not None


def broker_stopping(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.STOPPING


def stop_not_signalled(o: Observation) -> bool:
    """Tell whether the broker has not been told to shut down yet."""
    return not o.stop_signalled


def stop_to_prepare(o: Observation) -> bool:
    """Tell whether this member should still move its queue leaders away before it stops.

    That needs enough time, Redis, a confirmed membership, another running member to take them, and a cluster that is
    not stopping as a whole.
    """
    window_seconds = stop_preparation_seconds(o.policy)
    in_time = o.store is not None and o.stop_asked_at is not None and not o.waited(o.stop_asked_at, window_seconds)
    has_peers = o.view is not None and len(o.view.running) > 1 and evidence.membership_confirmed(o) is True
    return in_time and has_peers and not o.stop_signalled and not o.stop_prepared and not _whole_cluster_stops(o)


def _whole_cluster_stops(o: Observation) -> bool:
    """Tell whether most members are stopping, by a reading of Redis from after this member was asked to stop.

    An older reading may show members that stopped one after another, and are back by now.
    """
    is_fresh = o.stop_asked_at is not None and evidence.was_read_after(o, o.stop_asked_at, 0.0)
    return is_fresh and evidence.peers_are_stopping(o)


def _has_stalled(o: Observation, began_at: float, seconds: float) -> bool:
    """Tell whether a stop has made no progress for `seconds`, or has reached the limit for any stop."""
    # A broker on a bad disk or link holds up the other members, so it gets no more time.
    if not o.broker.stop_progressed_at or out_of_service(o):
        return o.waited(began_at, seconds)
    if _may_wait_for_metadata(o):
        seconds += METADATA_SECONDS
    return o.waited(max(began_at, o.broker.stop_progressed_at), seconds) or o.waited(began_at, STOP_SECONDS_MAX)


def _may_wait_for_metadata(o: Observation) -> bool:
    """Tell whether the broker may lack Khepri's majority, as the last one does when the whole cluster stops."""
    serving_count = sum(peer.broker is BrokerPhase.READY for peer in evidence.others(o).values())
    lacks_majority = serving_count + 1 < evidence.majority_of(o.policy.size)
    return lacks_majority and o.broker.was_ready and versions.has_khepri(o.disk.flags) is not False


def stop_budget_spent(o: Observation) -> bool:
    """Tell whether the stop budget is nearly used up, and the broker has not been killed yet."""
    seconds = o.policy.stop_seconds - LAST_WORDS_SECONDS
    overdue = o.stop_asked_at is not None and _has_stalled(o, o.stop_asked_at, seconds)
    return overdue and not o.stop_killed


def broker_ended(o: Observation) -> bool:
    """Tell whether the broker is down, or not even SIGKILL has ended it within the stop budget."""
    overdue = o.stop_asked_at is not None and _has_stalled(o, o.stop_asked_at, o.policy.stop_seconds)
    return broker_down(o) or (o.stop_killed and overdue)


def stops_too_long(o: Observation) -> bool:
    """Tell whether a broker that is shutting down should be killed: it is overdue, or its disk holds up the others.

    A broker that waits for its disk outlives SIGKILL, so it is killed only once.
    """
    if out_of_service(o) and o.broker.was_killed:
        return False
    if is_aside(o) and o.waited(o.broker.since, ASIDE_STOPPING_SECONDS):
        return True
    return _has_stalled(o, o.broker.since, STOPPING_SECONDS) or _holds_up_others(o)


def _holds_up_others(o: Observation) -> bool:
    """Tell whether this disk alone has failed for long enough that its broker may be stopped for it."""
    return alone_for_long(o) and stop_allowed(o)


def stop_is_granted(o: Observation) -> bool:
    """Tell whether the current operation is this member's stop, and the next attempt to prepare it is due."""
    attempt_is_due = o.act_failed_at is None or o.waited(o.act_failed_at, AGAIN_SECONDS)
    return evidence.operation_on_me(o, OperationKind.STOP) is not None and o.busy is None and attempt_is_due


def request_stop(o: Observation) -> Outcome:
    """Ask for the operation record, so that no other operation runs while this member stops."""
    return Outcome((ask(o, OperationKind.STOP),), state="stopping")


def wait_to_stop(o: Observation) -> Outcome:
    """Wait for another member's operation to end, or for this member's leaders to move."""
    operation = evidence.operation(o)
    text = (
        f"waits for {in_words(operation)}"
        if operation and operation.subject != o.me
        else "moves its queue leaders away"
    )
    return Outcome(text=text, state="stopping")


def unregister_and_exit(o: Observation) -> Outcome:
    return Outcome((Leave(final=True), ExitProcess(ExitCode.OK, "stopped on request")), state="stopped")


def unregister_and_stop(o: Observation) -> Outcome:
    return Outcome((Leave(final=False), StopBroker("stop requested")), state="stopping", code=Code.STOP_REQUESTED)


def kill_overdue(o: Observation) -> Outcome:
    """Kill the broker, because the stop budget is used up."""
    assert o.stop_asked_at is not None
    within = f"{max(o.policy.stop_seconds, round(o.now - o.stop_asked_at)):g} s"
    text = f"the broker did not stop within {within} and is killed; its disk keeps what it confirmed"
    return Outcome((KillBroker("stop budget spent"),), text, "stopping")


def wait_for_stop(o: Observation) -> Outcome:
    """Wait for the broker to shut down after a requested stop."""
    return Outcome(state="stopping")


def wait_for_exit(o: Observation) -> Outcome:
    """Wait for a broker that is shutting down although its supervisor was not asked to stop."""
    if out_of_service(o):
        return stay_down(o)
    return Outcome(state="stopping" if o.broker.was_ready else EXITING)


def kill_stuck(o: Observation) -> Outcome:
    """Kill a broker that does not finish shutting down."""
    if _holds_up_others(o):
        return stop_for_disk(o)
    if is_aside(o):
        text = f"it is set aside, and its broker has not stopped within {ASIDE_STOPPING_SECONDS:g} s"
        return Outcome((KillBroker(text),), text, SET_ASIDE)
    text = "the broker did not exit within a minute and is killed; if this repeats, its host hangs: restart the host"
    return Outcome((KillBroker(text),), text, "stopping")


# fmt: off
RULES = (
    *section(stop_requested,
        Rule(110, (broker_ended,), unregister_and_exit, "a stop was requested and the broker has exited"),
        Rule(112, (broker_ready, stop_to_prepare, no_operation), request_stop,
             "one disruptive operation at a time, and at most one member down by choice"),
        Rule(114, (broker_ready, stop_to_prepare, stop_is_granted), perform,
             "no queue may need this member, and its leaders move away first"),
        Rule(116, (broker_ready, stop_to_prepare), wait_to_stop,
             "a stop waits for what is under way, within its budget"),
        Rule(120, (stop_not_signalled,), unregister_and_stop, "unregister first, then shut the broker down"),
        Rule(130, (stop_budget_spent,), kill_overdue, "every wait has a timeout"),
        Rule(140, (), wait_for_stop, "the broker is shutting down"),
    ),
    *section(broker_stopping,
        Rule(149, (stops_too_long,), kill_stuck, "every wait has a timeout"),
        Rule(150, (), wait_for_exit, "the old broker has to exit before a new one starts"),
    ),
)
