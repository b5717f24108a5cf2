"""Rules that carry out `rmqcluster recover`: this member continues alone, because the operator gave up the others.

Silence alone never proves that a majority is dead. So the operator has to name each lost member, and none of them may
answer direct requests for a minute. A member that announces a blank disk has lost its data too, so only its broker has
to be silent.

A recovery has three steps. It *prepares* the next boot while the broker is down, *releases* the booting broker from its
wait for the others, and *settles* the cluster, by forgetting the lost members and taking a new cluster id.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, generations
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

SILENT_SECONDS = 60.0  # how long the lost members must leave direct requests unanswered
ASKED_SECONDS_MAX = 8.0  # how long ago the last round of requests may have begun


def recovering(o: Observation) -> bool:
    """Tell whether the operator has asked this member to continue alone."""
    return evidence.operation_on_me(o, OperationKind.RECOVER) is not None


def recovered_already(o: Observation) -> bool:
    """Tell whether this disk already has the cluster id that this recovery would give it.

    That happens if Redis is restored from a copy that still has the operation's record.
    """
    operation = evidence.operation_on_me(o, OperationKind.RECOVER)
    return operation is not None and o.disk.cluster_id == recovered_id(operation)


def _step_is_due(o: Observation, part: int) -> bool:
    """Tell whether step `part` of the recovery is still to be done, and no action has failed just now."""
    operation = evidence.operation_on_me(o, OperationKind.RECOVER)
    attempt_is_due = o.act_failed_at is None or o.waited(o.act_failed_at, AGAIN_SECONDS)
    return operation is not None and step(operation, part) not in o.handled and attempt_is_due


def unprepared(o: Observation) -> bool:
    """Tell whether step 1 is due, which prepares the boot."""
    return _step_is_due(o, 1)


def unreleased(o: Observation) -> bool:
    """Tell whether step 2 is due, which lets the waiting broker finish its boot."""
    return _step_is_due(o, 2)


def unsettled(o: Observation) -> bool:
    """Tell whether step 3 is due, which forgets the lost members.

    This is true from the start of a recovery, so the checks of rules 141 and 142 also come before steps 1 and 2.
    """
    return _step_is_due(o, 3)


def files_checked(o: Observation) -> bool:
    """Tell whether the files were checked since the broker last exited, so that any damage is known."""
    return o.files is not None


def lost(o: Observation) -> frozenset[str]:
    """Return the members that the operator has named as lost for good."""
    operation = evidence.operation_on_me(o, OperationKind.RECOVER)
    return (operation.lost or frozenset()) if operation is not None else frozenset()


def objections(o: Observation) -> tuple[str, ...]:
    """Return the reasons why this member may not continue alone."""
    operation = evidence.operation_on_me(o, OperationKind.RECOVER)
    if not was_a_member(o) or operation is None or not operation.consent:
        return ("it has no member's data, or the loss of the other members' data was not accepted",)
    if broker_down(o) and (o.disk.damage is not None or generations.only_redis_objects(o)):
        return ("its disk is damaged or an old copy, and has to be accepted first",)
    listed = frozenset(o.disk.marker.members if o.disk.marker is not None else ())
    listed |= o.view.members if o.view is not None else frozenset()
    if not listed:
        return ("its disk does not say who the other members are",)
    if listed | lost(o) <= {o.me}:
        return ("it is the only member: there is none to give up",)
    views = [*evidence.peer_views(o).values(), *([o.view] if o.view is not None else [])]
    majority_serves = evidence.membership_confirmed(o) is True or any(
        view.sees_majority() and len(view.members) > 1 for view in views
    )
    unnamed = [f"{node} was not named as lost (--lost {node})" for node in sorted(listed - lost(o) - {o.me})]
    peers = evidence.others(o)
    present = (lost(o) & peers.keys()) | evidence.newcomers(peers, o.disk.cluster_id, listed)
    announcing = [f"{node} announces itself" for node in sorted(present) if not has_blank_disk(o, node)]
    answers = o.silence.answers if o.silence is not None else ()
    return (*(["a majority of the members is serving"] if majority_serves else []), *unnamed, *answers, *announcing)


def has_objections(o: Observation) -> bool:
    return bool(objections(o))


def silence_unconfirmed(o: Observation) -> bool:
    """Tell whether it is still unproven that the lost members are silent.

    All of them must have been asked for long enough, and recently. If this member's broker is up, it must also report
    whom it sees.
    """
    silence = o.silence
    if silence is None or not lost(o) <= silence.asked or (o.broker.phase is BrokerPhase.READY and o.view is None):
        return True
    return silence.at - silence.since < SILENT_SECONDS or o.waited(silence.at, ASKED_SECONDS_MAX)


def refuse_recovery(o: Observation) -> Outcome:
    text = f"{'; '.join(objections(o))}: it does not continue alone. Stop the members to be given up, then ask again"
    return Outcome((EndOperation(under_way(o), "refused", text),), text, "refused")


def end_recovery(o: Observation) -> Outcome:
    """End a recovery that has been carried out before."""
    text = f"{o.me} already continues alone"
    return Outcome((EndOperation(under_way(o), "done", text),), text, "recovering")


def confirm_silence(o: Observation) -> Outcome:
    """Wait while the lost members are asked directly."""
    text = f"asks {', '.join(sorted(lost(o)))} directly for a minute: a member that answers is not lost"
    return Outcome(text=text, state="recovering")


def kill_to_recover(o: Observation) -> Outcome:
    """Kill the broker, because step 1 needs it to be down."""
    text = "restarted to continue alone: the operator gave up the disks of the others"
    return Outcome((KillBroker(text),), text, "recovering")


def prepare_recovery(o: Observation) -> Outcome:
    """Run step 1: prepare a boot that does not wait for the lost members."""
    return Outcome((Perform(under_way(o), part=1),), state="recovering")


def wait_to_recover(o: Observation) -> Outcome:
    return Outcome(state="recovering")


def release_broker(o: Observation) -> Outcome:
    """Run step 2: let the broker finish its boot without a majority."""
    return Outcome((Perform(under_way(o), part=2),), state="recovering")


def finish_recovery(o: Observation) -> Outcome:
    """Run step 3: forget the lost members, and give the cluster a new id."""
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
    Rule(144, (unprepared, broker_down, files_checked, not_busy), prepare_recovery,
         "the next boot must not wait for lost members"),
    Rule(145, (unprepared,), wait_to_recover, "one long action at a time, and the files are checked first"),
    Rule(146, (unreleased, broker_starting, not_busy), release_broker,
         "the broker waits for a majority that will never return"),
    Rule(148, (unsettled, broker_ready, not_busy), finish_recovery,
         "lost members are forgotten, and the cluster gets a new id"),
)
