"""Continue alone, because an operator gave up the others: silence alone never proves that a majority is dead.

It counts once the operator named each lost member and none of them answered direct requests for a minute. A member
that announces a blank disk has lost its data as well: only its broker has to be silent.
"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import EndOperation, KillBroker, Perform
from rmqcluster.cluster.core.mnesia import has_blank_disk
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.operations import OperationKind, recovered_id, step
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    AGAIN_SECONDS,
    broker_down,
    broker_ready,
    broker_starting,
    broker_up,
    not_busy,
    under_way,
    was_a_member,
)

SILENT_SECONDS = 60.0
ASKED_SECONDS_MAX = 8.0  # how long ago the last round of requests may have begun


def recovering(o: Observation) -> bool:
    """The operator asked this member to continue alone."""
    return e.operation_on_me(o, OperationKind.RECOVER) is not None


def recovered_already(o: Observation) -> bool:
    """Redis may be restored with an old copy of the record: my cluster already has the id from it."""
    found = e.operation_on_me(o, OperationKind.RECOVER)
    return found is not None and o.disk.cluster_id == recovered_id(found)


def _step_is_due(o: Observation, part: int) -> bool:
    found = e.operation_on_me(o, OperationKind.RECOVER)
    again = o.act_failed_at is None or o.waited(o.act_failed_at, AGAIN_SECONDS)
    return found is not None and step(found, part) not in o.handled and again


def unprepared(o: Observation) -> bool:
    return _step_is_due(o, 1)


def unreleased(o: Observation) -> bool:
    return _step_is_due(o, 2)


def unsettled(o: Observation) -> bool:
    return _step_is_due(o, 3)


def lost(o: Observation) -> frozenset[str]:
    """Whom the operator named as lost for good."""
    found = e.operation_on_me(o, OperationKind.RECOVER)
    return found.lost or frozenset() if found is not None else frozenset()


def objections(o: Observation) -> tuple[str, ...]:
    """Why this member may not continue alone."""
    asked = e.operation_on_me(o, OperationKind.RECOVER)
    if not was_a_member(o) or asked is None or not asked.consent:
        return ("it has no member's data, or the loss of the other members' data was not accepted",)
    listed = frozenset(o.disk.marker.members if o.disk.marker is not None else ())
    listed |= o.view.members if o.view is not None else frozenset()
    if not listed:
        return ("its disk does not say who the other members are",)
    if listed | lost(o) <= {o.me}:
        return ("it is the only member: there is none to give up",)
    views = [*e.peer_views(o).values(), *([o.view] if o.view is not None else [])]
    serving = e.membership_confirmed(o) is True or any(v.sees_majority() and len(v.members) > 1 for v in views)
    unnamed = [f"{n} was not named as lost (--lost {n})" for n in sorted(listed - lost(o) - {o.me})]
    heard = [f"{n} announces itself" for n in sorted(lost(o) & e.others(o).keys()) if not has_blank_disk(o, n)]
    answers = o.silence.answers if o.silence is not None else ()
    return (*(["a majority of the members is serving"] if serving else []), *unnamed, *answers, *heard)


def has_objections(o: Observation) -> bool:
    return bool(objections(o))


def silence_unconfirmed(o: Observation) -> bool:
    """The lost members were not asked for long enough or recently, or my own broker does not report whom it sees."""
    seen = o.silence
    if seen is None or not lost(o) <= seen.asked or (o.broker.phase is BrokerPhase.READY and o.view is None):
        return True
    return seen.at - seen.since < SILENT_SECONDS or o.waited(seen.at, ASKED_SECONDS_MAX)


def refuse_recovery(o: Observation) -> Outcome:
    text = f"{'; '.join(objections(o))}: it does not continue alone. Stop the members to be given up, then ask again"
    return Outcome((EndOperation(under_way(o), "refused", text),), text, "refused")


def end_recovery(o: Observation) -> Outcome:
    text = f"{o.me} already continues alone"
    return Outcome((EndOperation(under_way(o), "done", text),), text, "recovering")


def confirm_silence(o: Observation) -> Outcome:
    text = f"asks {', '.join(sorted(lost(o)))} directly for a minute: a member that answers is not lost"
    return Outcome(text=text, state="recovering")


def kill_to_recover(o: Observation) -> Outcome:
    text = "restarted to continue alone: the operator gave up the disks of the others"
    return Outcome((KillBroker(text),), text, "recovering")


def prepare_recovery(o: Observation) -> Outcome:
    return Outcome((Perform(under_way(o), part=1),), state="recovering")


def wait_to_recover(o: Observation) -> Outcome:
    return Outcome(state="recovering")


def release_broker(o: Observation) -> Outcome:
    return Outcome((Perform(under_way(o), part=2),), state="recovering")


def finish_recovery(o: Observation) -> Outcome:
    return Outcome((Perform(under_way(o), part=3),), state="recovering")


# fmt: off
RULES = section(recovering,
    Rule(105, (recovered_already,), end_recovery, "an operation is carried out once"),
    Rule(141, (unsettled, has_objections), refuse_recovery,
         "continuing alone beside a live member would create two clusters, or take queues from it"),
    Rule(142, (unsettled, silence_unconfirmed), confirm_silence,
         "a member counts as lost after a minute of direct requests without an answer"),
    Rule(143, (unprepared, broker_up, not_busy), kill_to_recover,
         "the operator gave up the others: the broker restarts to continue alone"),
    Rule(144, (unprepared, broker_down, not_busy), prepare_recovery, "the next boot must not wait for lost members"),
    Rule(145, (unprepared,), wait_to_recover, "one long action at a time"),
    Rule(146, (unreleased, broker_starting, not_busy), release_broker,
         "the broker waits for a majority that will never return"),
    Rule(148, (unsettled, broker_ready, not_busy), finish_recovery,
         "lost members are forgotten, and the cluster gets a new id"),
)
