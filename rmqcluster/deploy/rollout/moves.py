"""Chooses the next move within the first step of a rollout's plan. Pure: `executor.py` makes the move.

Each move either changes what is observed or can be repeated, so a rollout may be killed between any two of them.

The parameter `o` holds the reports of the platform and of the cluster (`o.survey`). A *seat* is the place of one
possible member, and a *companion* is any other service. The *intent* is what the platform stores about an unfinished
change, such as the members that are `underway`.

`_MOVES` has a function for each kind of step. Most of these join their conditions with `or`: each helper returns the
move that has to come first, or None if nothing stands in the way.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from rmqcluster.deploy.rollout import applications, definitions, logins, publishing, rotation
from rmqcluster.deploy.rollout.model import (
    COOKIE,
    Consent,
    Intent,
    MessageOutcome,
    Observed,
    Seat,
    Step,
    StepKind,
    Underway,
)


@dataclass(frozen=True, slots=True)
class Await:
    """Do nothing for now, and observe again. `why` is shown to the operator."""

    why: str


@dataclass(frozen=True, slots=True)
class Failing:
    """Report a member that will not come up, or that fails its clients after its restart. That ends the rollout.

    The cluster's report of a failure may be out of date. So unless the failure `is_certain`, it has to last for a while
    before it counts.
    """

    name: str
    why: str
    is_certain: bool
    reversible: bool  # the member may be rolled back
    # The instance of its supervisor, if the member still looks ready although it has failed. A rollback then
    # waits for another instance.
    supervisor: str = ""


@dataclass(frozen=True, slots=True)
class Remember:
    """Store a new intent on the platform."""

    intent: Intent
    words: str = ""  # a message for the operator
    ends_restart: bool = False  # it records that a restarted member is back
    caveat: str = ""  # a second message, on what could not be confirmed about that member


@dataclass(frozen=True, slots=True)
class Deploy:
    """Create or update these members or companions. A member that runs is restarted."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class CopyAhead:
    """Copy most of this member's data to its new place, so that its restart takes little longer than any other."""

    name: str


@dataclass(frozen=True, slots=True)
class Undeploy:
    """Stop these members or companions for good, and keep their data."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Invoke:
    """Run a command of rmqcluster inside the cluster."""

    arguments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Install:
    """Make a server accept the new value of this secret."""

    credential: str


@dataclass(frozen=True, slots=True)
class Define:
    """Apply the definitions."""

    arguments: tuple[str, ...]  # the options for `provision`


NextMove = Await | Failing | Remember | CopyAhead | Deploy | Undeploy | Invoke | Install | Define
SPREAD = Invoke(("rebalance", "--replicas", "--yes"))
ENABLE_FLAGS = Invoke(("finalize", "--keep-mnesia", "--yes"))


def next_move(o: Observed, step: Step, done: Iterable[NextMove] = ()) -> NextMove:
    """Return the next move of `step`. Secrets that are about to change are first recorded in the intent.

    `done` has the moves that have succeeded in this run. If they are lost, a command is merely repeated.
    """
    intent = o.deployment.intent
    fingerprints = o.deployment.fingerprints
    if unrecorded := {
        name: fingerprints.get(name, "") for name in rotation.changing(o.deployment) if name not in intent.rotating
    }:
        return Remember(replace(intent, rotating={**intent.rotating, **unrecorded}))
    return _MOVES[step.kind](o, step, list(done))


def last_move(o: Observed) -> NextMove | None:
    """Return the next move when no step is left, or None if the rollout is finished.

    It waits until the cluster is healthy, and then clears the restarts and the members underway from the intent.
    """
    if o.survey.unsettled or not all(seat.runs for seat in o.deployment.seats if seat.deployed):
        return _failing(o) or Await(_progress(o.deployment.seats) or o.survey.beside_alarms or o.survey.unsettled)
    return clear_intent(o)


def is_held_by_alarm(o: Observed) -> bool:
    """Tell whether all members are in place, and an alarm is all that is wrong. No wait of a rollout would end it."""
    are_ready = all(seat.runs and o.survey.member(seat.node).ready for seat in o.deployment.seats if seat.deployed)
    return bool(o.survey.alarms) and not o.survey.beside_alarms and are_ready and o.survey.provisioned is not False


def clear_intent(o: Observed) -> Remember | None:
    """Return the move that clears the restarts and the members underway from the intent, or None if there are none."""
    remaining_intent = replace(o.deployment.intent, restart={}, underway={})
    return None if o.deployment.intent == remaining_intent else Remember(remaining_intent)


def after_first_messages(o: Observed) -> Await | Failing | None:
    """Judge the test messages of members that were started. Return None unless one is refused or unanswered."""
    for name, check in o.messages.items():
        if check.outcome is MessageOutcome.REFUSED:
            return Failing(name, publishing.first_refusal(check), is_certain=False, reversible=False)
        if check.outcome is MessageOutcome.UNANSWERED:
            return Await(f"{name}: its test message has not arrived: {check.detail}")
    return None


def drain(seat: Seat) -> Invoke:
    """Return the move that drains this member."""
    return Invoke(("drain", seat.node, "--yes", "--json"))


def _deploy(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Deploy the step's services, but hold back some until the brokers have their accounts.

    During a rotation, a step with any companion that is not `early` waits as a whole. Otherwise only the companions
    with `awaits_account` wait. Nothing is held back while the cluster is being adopted.
    """
    are_clients = any(companion.name in step.names and not companion.early for companion in o.deployment.companions)
    if are_clients and (waiting := _unprovisioned(o)):
        return waiting
    if o.survey.provisioned or o.survey.adopting:
        return Deploy(step.names)
    # Hold back new services that would log in at once, because each refused login is an error in a broker's log.
    # The operator's own services go ahead, because the members may need them.
    held_back = {companion.name for companion in o.deployment.companions if companion.awaits_account}
    if deployable := tuple(name for name in step.names if name not in held_back):
        return Deploy(deployable)
    blocker = _progress(o.deployment.seats) or o.survey.unsettled or "the brokers do not have the accounts yet"
    return _failing(o) or Await(blocker)


def _install(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Install the step's secret. Unless the members use it, wait first until the brokers have the new passwords."""
    is_early = any(credential.name in step.names and credential.early for credential in o.deployment.credentials)
    if not is_early and (waiting := _unprovisioned(o)):
        return waiting
    return Install(step.names[0])


def _unprovisioned(o: Observed) -> Await | None:
    """Wait while a rotation is under way and the brokers do not have the new passwords yet.

    The brokers' clients have to keep their old passwords for as long as those are the valid ones.
    """
    # A cluster that is being adopted gets no accounts until the operator agrees, so waiting would not help.
    if not o.deployment.intent.rotating or o.survey.provisioned or o.survey.adopting:
        return None
    return Await(o.survey.lacking or "the brokers have not confirmed the new passwords yet")


def _repair(o: Observed, step: Step, done: list[NextMove]) -> NextMove:
    """Record the state of the step's members, and then restart them all at once, without draining them."""
    seats = [o.deployment.seat(name) for name in step.names]
    return _copy_ahead(seats, done) or _begin(o, seats) or Deploy(step.names)


def _copy_ahead(seats: Iterable[Seat], done: list[NextMove]) -> CopyAhead | None:
    """Return the copy that is due before these members stop, or None."""
    copies = (CopyAhead(seat.name) for seat in seats if seat.has_data_to_copy and seat.runs)
    return next((copy for copy in copies if copy not in done), None)


def _flags(o: Observed, _step: Step, _done: list[NextMove]) -> NextMove:
    """Enable the feature flags once the cluster is fully replicated."""
    return _not_whole(o) or ENABLE_FLAGS


def _restart(o: Observed, step: Step, done: list[NextMove]) -> NextMove:
    """Restart one member: wait until it can be spared, record its state, drain it, and deploy it.

    It is not drained if the step is an outage, because the cluster is then too small to serve without it.
    """
    seat = o.deployment.seat(step.names[0])
    # A drained member's replicas are behind by now, so require only that the other members serve.
    if o.survey.member(seat.node).drained:
        unready_nodes = [
            node for node in o.survey.listed or () if not o.survey.member(node).ready and node != seat.node
        ]
        obstacle = (_failing(o) or Await(f"{unready_nodes[0]} does not serve")) if unready_nodes else None
        return obstacle or _begin(o, [seat]) or Deploy(step.names)
    needs_drain = step.consent is not Consent.OUTAGE and drain(seat) not in done
    # The edit may be what ends the alarm, so it cannot wait for those replicas. The drain still checks every queue.
    if o.survey.alarm_withholds_replicas and seat.differences:
        o = replace(o, survey=replace(o.survey, lacking=""))
    preparation = _not_whole(o) or _unchecked(o, seat) or _copy_ahead([seat], done)
    return preparation or _begin(o, [seat]) or (drain(seat) if needs_drain else Deploy(step.names))


def _unchecked(o: Observed, seat: Seat) -> Await | None:
    """Wait for a pending login check if there is no other with which to compare the check after the restart."""
    lacks_baseline = seat.name not in o.deployment.intent.underway and not logins.baseline(o, seat)
    is_check_pending = logins.is_pending(o.survey.member(seat.node).logins)
    return Await(f"{seat.name}: no login was tried yet") if lacks_baseline and is_check_pending else None


def _add(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Add one member: wait until the cluster is fully replicated, record that the member joins, and deploy it."""
    intent = o.deployment.intent
    joining_intent = replace(intent, underway={**intent.underway, step.names[0]: Underway(joins=True)}, spread=True)
    return _not_whole(o) or (Deploy(step.names) if intent == joining_intent else Remember(joining_intent))


def _catch_up(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Wait for members that were restarted or added, and remove each from the intent once it is back.

    A joining member that the cluster has forgotten is told to `rejoin`.
    """
    intent = o.deployment.intent
    seats = [o.deployment.seat(name) for name in step.names]
    for seat in seats:
        before = intent.underway[seat.name]
        member = o.survey.member(seat.node)
        has_new_process = seat.runs and seat.instance != before.instance
        # Its volume is from an earlier membership, so it has to set that data aside and join anew.
        if member.is_forgotten and before.joins and not seat.failure:
            blocker = o.survey.operation or ("" if has_new_process else f"{seat.name}: {seat.progress or 'starting'}")
            return Await(blocker) if blocker else Invoke(("rejoin", seat.node, "--yes"))
        if is_back(o, seat):
            if obstacle := _client_obstacle(o, seat, before):
                return obstacle
            still_underway = {name: record for name, record in intent.underway.items() if name != seat.name}
            message = f"{seat.name}: {'joined' if before.joins else 'restarted'}"
            new_intent = replace(intent, underway=still_underway, spread=intent.spread or before.joins)
            return Remember(new_intent, message, ends_restart=not before.joins, caveat=publishing.caveat(o, seat))
    states = (f"{seat.name}: {o.survey.member(seat.node).state or 'starting'}" for seat in seats)
    return _failing(o, seats) or Await(_progress(seats) or ", ".join(states))


def is_back(o: Observed, seat: Seat) -> bool:
    """Tell whether a member that is underway serves again, with a new process."""
    before = o.deployment.intent.underway[seat.name]
    member = o.survey.member(seat.node)
    has_new_process = seat.runs and seat.instance != before.instance
    # The cluster may still report the supervisor from before the restart as ready.
    has_new_supervisor = not member.instance or member.instance != before.supervisor
    return has_new_process and member.ready is True and member.drained is False and has_new_supervisor


def _client_obstacle(o: Observed, seat: Seat, before: Underway) -> Await | Failing | None:
    """Compare a restarted member's logins, alarms and test message with those before. Return None if none is worse.

    A member that fails its clients still counts for the majority, so it is rolled back only while all others serve.
    """
    member = o.survey.member(seat.node)
    if reason := logins.undecided(before.logins, member.logins):
        return Await(f"{seat.name}: {reason}")
    reversible = before.reversible and all(o.survey.member(node).ready for node in o.survey.listed or ())
    if finding := logins.lockout(before.logins, member.logins):
        return Failing(seat.name, logins.explanation(before, finding), True, reversible, member.instance)
    # This failure has to last, because a broker may be short of memory for a moment after its boot.
    if reason := publishing.failure(o, seat, before):
        return Failing(seat.name, reason, False, reversible, member.instance)
    if reason := publishing.undecided(o, seat, before):
        return Await(f"{seat.name}: {reason}")
    return None


def _retire(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Retire the step's members: wait until those that stay serve, record who leaves, and run `retire`."""
    seats = [o.deployment.seat(name) for name in step.names]
    # Do not wait for full replication: an interrupted retirement leaves queues short of replicas, and only
    # finishing it repairs that.
    unready_stayers = [seat for seat in o.deployment.seats if seat.wanted and not o.survey.member(seat.node).ready]
    if unready_stayers or o.survey.operation:
        return _failing(o, unready_stayers) or Await(o.survey.operation or f"{unready_stayers[0].name} does not serve")
    # Record them as joining too, so that they come back if the operator changes their mind halfway.
    intent = o.deployment.intent
    leaving_intent = replace(
        intent, underway={**intent.underway, **dict.fromkeys(step.names, Underway(joins=True, leaves=True))}
    )
    if intent == leaving_intent:
        return Invoke(("retire", *(seat.node for seat in seats), "--yes"))
    return Remember(leaving_intent)


def _remove(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """Undeploy the step's services. If a member is among them, wait first until no operation runs.

    The operation may be that node's join, which would make it a member a moment later.
    """
    has_member = any(seat.name in step.names for seat in o.deployment.seats)
    return Await(o.survey.operation) if has_member and o.survey.operation else Undeploy(step.names)


def _spread(o: Observed, _step: Step, done: list[NextMove]) -> NextMove:
    """Spread the replicas once the cluster is fully replicated, and then record that this is done."""
    if SPREAD in done:
        return Remember(replace(o.deployment.intent, spread=False))
    return _not_whole(o) or SPREAD


def _define(o: Observed, _step: Step, _done: list[NextMove]) -> NextMove:
    """Apply the definitions, once the cluster has compared them and no operation runs."""
    if o.definitions is None:
        return _failing(o) or Await(o.survey.lacking or "the cluster is not provisioned yet")
    if o.deployment.has_applications and o.survey.takes_definitions is None:
        return _failing(o) or Await(o.survey.lacking or "the cluster is not provisioned yet")
    arguments = (*definitions.arguments(o.definitions), *applications.options(o))
    return Await(o.survey.operation) if o.survey.operation else Define(arguments)


_MOVES: Mapping[StepKind, Callable[[Observed, Step, list[NextMove]], NextMove]] = {
    StepKind.DEPLOY: _deploy,
    StepKind.REPAIR: _repair,
    StepKind.INSTALL: _install,
    StepKind.FULL_STOP: _repair,
    StepKind.FLAGS: _flags,
    StepKind.RESTART: _restart,
    StepKind.ADD: _add,
    StepKind.CATCH_UP: _catch_up,
    StepKind.RETIRE: _retire,
    StepKind.REMOVE: _remove,
    StepKind.SPREAD: _spread,
    StepKind.DEFINE: _define,
}


def _begin(o: Observed, seats: list[Seat]) -> Remember | None:
    """Return the move that records these members' state before their restart, or None if it is recorded."""
    intent = o.deployment.intent
    underway = dict(intent.underway)
    for seat in seats:
        before = underway.get(seat.name, Underway())
        member = o.survey.member(seat.node)
        if before.revision != seat.revision:
            is_changed = bool(seat.differences) or o.deployment.size not in (None, seat.size)
            keeps_version = seat.version is not None and seat.version == o.deployment.version
            # After a rollback, it must still be able to open its volume and to talk to its peers.
            is_compatible = keeps_version and COOKIE not in seat.secrets and not seat.together
            could_start = (member.ready or before.reversible) and not o.deployment.has_expired_certificate
            reversible = is_changed and is_compatible and could_start and not seat.changes_host
            record = Underway(seat.revision, seat.instance, member.instance, reversible, before.joins)
            baseline = before.logins or logins.baseline(o, seat)  # a second attempt is held to the same standard
            record = publishing.with_baseline(o, seat, record, before)
            underway[seat.name] = replace(record, logins=baseline, changes=logins.changes(seat))
    return None if underway == intent.underway else Remember(replace(intent, underway=underway))


def _not_whole(o: Observed) -> Await | Failing | None:
    """Wait, or report a failed member, unless all members run, all is replicated, and no operation is running."""
    members = [seat for seat in o.deployment.seats if seat.deployed and (seat.wanted or o.survey.lists(seat.node))]
    blocker = _progress(members) or o.survey.lacking or o.survey.operation
    return (_failing(o, members) or Await(blocker)) if blocker else None


def _progress(seats: Iterable[Seat]) -> str:
    """Describe the members among these that are deployed but do not run. Return "" if there are none."""
    return ", ".join(
        f"{seat.name}: {seat.progress or 'not running'}" for seat in seats if seat.deployed and not seat.runs
    )


def _failing(o: Observed, seats: Iterable[Seat] | None = None) -> Failing | None:
    """Return the failure of the first of these members that has one, or None. By default, look at all members.

    A failure that the platform reports is certain. One that the cluster reports is ignored while the member is underway
    and still has its old process, because the restart may fix it.
    """
    for seat in o.deployment.seats if seats is None else seats:
        underway = o.deployment.intent.underway.get(seat.name)
        reported_failure = o.survey.member(seat.node).failure
        is_old_process = underway is not None and seat.instance == underway.instance
        if seat.deployed and (seat.failure or (reported_failure and not is_old_process)):
            reason = "\n".join(filter(None, (reported_failure, seat.failure)))
            return Failing(seat.name, reason, bool(seat.failure), underway is not None and underway.reversible)
    return None
