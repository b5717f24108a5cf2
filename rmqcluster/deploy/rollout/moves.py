"""The next move within the first step of a plan. Pure.

Each move either changes what is observed or can be repeated, so a rollout may be killed between any two of them.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from rmqcluster.deploy.rollout import definitions, logins, rotation
from rmqcluster.deploy.rollout.model import COOKIE, Consent, Intent, Observed, Seat, Step, StepKind, Underway


@dataclass(frozen=True, slots=True)
class Await:
    why: str


@dataclass(frozen=True, slots=True)
class Failing:
    """A member that will not come up. The cluster's word on it may be out of date, so it has to last."""

    name: str
    why: str
    is_certain: bool
    reversible: bool
    supervisor: str = ""  # its instance, if that stays ready although it has failed


@dataclass(frozen=True, slots=True)
class Remember:
    intent: Intent
    words: str = ""
    ends_restart: bool = False


@dataclass(frozen=True, slots=True)
class Deploy:
    """Create or update these; a member that runs is restarted."""

    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Undeploy:
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Invoke:
    """A command of rmqcluster, inside the cluster."""

    arguments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Install:
    credential: str


@dataclass(frozen=True, slots=True)
class Define:
    arguments: tuple[str, ...]  # of `provision`


NextMove = Await | Failing | Remember | Deploy | Undeploy | Invoke | Install | Define
SPREAD = Invoke(("rebalance", "--replicas", "--yes"))
ENABLE_FLAGS = Invoke(("finalize", "--keep-mnesia", "--yes"))


def next_move(o: Observed, step: Step, done: Iterable[NextMove] = ()) -> NextMove:
    """`done`: the moves of this run that succeeded. Forgetting them only repeats a command."""
    intent, known = o.deployment.intent, o.deployment.fingerprints
    if new := {name: known.get(name, "") for name in rotation.changing(o.deployment) if name not in intent.rotating}:
        return Remember(replace(intent, rotating={**intent.rotating, **new}))
    return _MOVES[step.kind](o, step, list(done))


def last_move(o: Observed) -> NextMove | None:
    """When no step is left: None once the cluster is healthy."""
    if o.survey.unsettled or not all(one.runs for one in o.deployment.seats if one.deployed):
        return _failing(o) or Await(_progress(o.deployment.seats) or o.survey.unsettled)
    left = Intent(spread=o.deployment.intent.spread, rotating=o.deployment.intent.rotating)
    return None if o.deployment.intent == left else Remember(left)


def drain(seat: Seat) -> Invoke:
    return Invoke(("drain", seat.node, "--yes", "--json"))


def _deploy(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    are_clients = any(one.name in step.names and not one.early for one in o.deployment.companions)
    if are_clients and (waiting := _unprovisioned(o)):
        return waiting
    if o.survey.provisioned or o.survey.adopting:
        return Deploy(step.names)
    # Each refused login is an error in a broker's log. The operator's own services go ahead: members may need them.
    held_back = {companion.name for companion in o.deployment.companions if companion.awaits_account}
    if others := tuple(name for name in step.names if name not in held_back):
        return Deploy(others)
    why = _progress(o.deployment.seats) or o.survey.unsettled or "the brokers do not have the accounts yet"
    return _failing(o) or Await(why)


def _install(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    is_early = any(one.name in step.names and one.early for one in o.deployment.credentials)
    return (None if is_early else _unprovisioned(o)) or Install(step.names[0])


def _unprovisioned(o: Observed) -> Await | None:
    """The clients of the brokers keep their old passwords for as long as those are valid."""
    if not o.deployment.intent.rotating or o.survey.provisioned or o.survey.adopting:  # no accounts before consent
        return None
    return Await(o.survey.lacking or "the brokers have not confirmed the new passwords yet")


def _repair(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    return _begin(o, [o.deployment.seat(name) for name in step.names]) or Deploy(step.names)


def _flags(o: Observed, _step: Step, _done: list[NextMove]) -> NextMove:
    return _not_whole(o) or ENABLE_FLAGS


def _restart(o: Observed, step: Step, done: list[NextMove]) -> NextMove:
    seat = o.deployment.seat(step.names[0])
    if o.survey.member(seat.node).drained:  # its replicas are behind by now, so only the others count
        away = [node for node in o.survey.listed or () if not o.survey.member(node).ready and node != seat.node]
        blocked = (_failing(o) or Await(f"{away[0]} does not serve")) if away else None
        return blocked or _begin(o, [seat]) or Deploy(step.names)
    is_drainable = step.consent is not Consent.OUTAGE and drain(seat) not in done
    waiting = _not_whole(o) or _unchecked(o, seat)
    return waiting or _begin(o, [seat]) or (drain(seat) if is_drainable else Deploy(step.names))


def _unchecked(o: Observed, seat: Seat) -> Await | None:
    """Wait for the login check that the one after the restart is compared with."""
    is_missing = seat.name not in o.deployment.intent.underway and not logins.baseline(o, seat)
    is_coming = logins.is_pending(o.survey.member(seat.node).logins)
    return Await(f"{seat.name}: no login was tried yet") if is_missing and is_coming else None


def _add(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    intent = o.deployment.intent
    joining = replace(intent, underway={**intent.underway, step.names[0]: Underway(joins=True)}, spread=True)
    return _not_whole(o) or (Deploy(step.names) if intent == joining else Remember(joining))


def _catch_up(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    intent, seats = o.deployment.intent, [o.deployment.seat(name) for name in step.names]
    for seat in seats:
        before, now = intent.underway[seat.name], o.survey.member(seat.node)
        is_new = seat.runs and seat.instance != before.instance
        if now.is_forgotten and before.joins and not seat.failure:  # a volume from when it was a member before
            why = o.survey.operation or ("" if is_new else f"{seat.name}: {seat.progress or 'starting'}")
            return Await(why) if why else Invoke(("rejoin", seat.node, "--yes"))
        if is_new and now.ready and not now.drained and (not now.instance or now.instance != before.supervisor):
            if obstacle := _login_obstacle(o, seat, before):
                return obstacle
            rest = {name: one for name, one in intent.underway.items() if name != seat.name}
            words = f"{seat.name}: {'joined' if before.joins else 'restarted'}"
            return Remember(
                replace(intent, underway=rest, spread=intent.spread or before.joins), words, not before.joins
            )
    states = (f"{one.name}: {o.survey.member(one.node).state or 'starting'}" for one in seats)
    return _failing(o, seats) or Await(_progress(seats) or ", ".join(states))


def _login_obstacle(o: Observed, seat: Seat, before: Underway) -> Await | Failing | None:
    """A member that refuses logins still counts for the majority, so it goes back only while the others serve."""
    member = o.survey.member(seat.node)
    if why := logins.undecided(before.logins, member.logins):
        return Await(f"{seat.name}: {why}")
    if finding := logins.lockout(before.logins, member.logins):
        others_serve = all(o.survey.member(node).ready for node in o.survey.listed or ())
        why = logins.explanation(before, finding)
        return Failing(seat.name, why, True, before.reversible and others_serve, member.instance)
    return None


def _retire(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    seats = [o.deployment.seat(name) for name in step.names]
    # A retirement that was interrupted has left the cluster less than whole, and only its end repairs that.
    staying = [one for one in o.deployment.seats if one.wanted and not o.survey.member(one.node).ready]
    if staying or o.survey.operation:
        return _failing(o, staying) or Await(o.survey.operation or f"{staying[0].name} does not serve")
    intent = o.deployment.intent  # so that they come back if the operator changes their mind halfway
    leaving = replace(
        intent, underway={**intent.underway, **dict.fromkeys(step.names, Underway(joins=True, leaves=True))}
    )
    return Invoke(("retire", *(one.node for one in seats), "--yes")) if intent == leaving else Remember(leaving)


def _remove(o: Observed, step: Step, _done: list[NextMove]) -> NextMove:
    """A node that is joining just now would be a member a moment later."""
    has_member = any(one.name in step.names for one in o.deployment.seats)
    return Await(o.survey.operation) if has_member and o.survey.operation else Undeploy(step.names)


def _spread(o: Observed, _step: Step, done: list[NextMove]) -> NextMove:
    if SPREAD in done:
        return Remember(replace(o.deployment.intent, spread=False))
    return _not_whole(o) or SPREAD


def _define(o: Observed, _step: Step, _done: list[NextMove]) -> NextMove:
    if o.definitions is None:
        return _failing(o) or Await(o.survey.lacking or "the cluster is not provisioned yet")
    return Await(o.survey.operation) if o.survey.operation else Define(definitions.arguments(o.definitions))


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
    """Record how these members are now, unless that is recorded."""
    intent = o.deployment.intent
    underway = dict(intent.underway)
    for seat in seats:
        before, now = underway.get(seat.name, Underway()), o.survey.member(seat.node)
        if before.revision != seat.revision:
            changes = bool(seat.differences) or o.deployment.size not in (None, seat.size)
            same = seat.version is not None and seat.version == o.deployment.version
            fits = same and COOKIE not in seat.secrets and not seat.together  # its volume and its peers, as it was
            reversible = changes and fits and (now.ready or before.reversible)
            begun = Underway(seat.revision, seat.instance, now.instance, reversible, before.joins)
            baseline = before.logins or logins.baseline(o, seat)  # a second attempt is held to the same standard
            underway[seat.name] = replace(begun, logins=baseline, changes=logins.changes(seat))
    return None if underway == intent.underway else Remember(replace(intent, underway=underway))


def _not_whole(o: Observed) -> Await | Failing | None:
    """Why nothing disruptive may begin."""
    members = [one for one in o.deployment.seats if one.deployed and (one.wanted or o.survey.lists(one.node))]
    why = _progress(members) or o.survey.lacking or o.survey.operation
    return (_failing(o, members) or Await(why)) if why else None


def _progress(seats: Iterable[Seat]) -> str:
    return ", ".join(f"{one.name}: {one.progress or 'not running'}" for one in seats if one.deployed and not one.runs)


def _failing(o: Observed, seats: Iterable[Seat] | None = None) -> Failing | None:
    for seat in o.deployment.seats if seats is None else seats:
        begun, told = o.deployment.intent.underway.get(seat.name), o.survey.member(seat.node).failure
        is_old = begun is not None and seat.instance == begun.instance
        if seat.deployed and (seat.failure or (told and not is_old)):
            why = "\n".join(filter(None, (told, seat.failure)))
            return Failing(seat.name, why, bool(seat.failure), begun is not None and begun.reversible)
    return None
