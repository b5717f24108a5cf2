"""From what is observed to the steps that remain. Pure.

No step is recorded as done: it is done when it no longer follows from the observation. Several changes at once come in
this order: what members depend on, their new secrets, members that are down, feature flags, restarts, the
size, the definitions, everything else.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.deploy.rollout import definitions, rotation, upgrade
from rmqcluster.deploy.rollout.model import (
    Companion,
    Consent,
    DefinitionsPlan,
    Observed,
    RolloutPlan,
    Seat,
    Step,
    StepKind,
)

REDUNDANT = 3  # members, so that a majority serves without one of them


def plan(o: Observed) -> RolloutPlan:
    found, of_definitions = steps(o), o.definitions or DefinitionsPlan()
    return RolloutPlan(
        differences=(*_differences(o), *definitions.differences(o)),
        steps=found,
        effects=(*_effects(found, o.survey.single_copies), *of_definitions.conversion),
        afterwards=(*upgrade.afterwards(o), *definitions.advice(of_definitions)),
        refusals=(*upgrade.refusals(o), *rotation.refusals(o), *of_definitions.refusals),
        warnings=(*upgrade.warnings(o), *of_definitions.warnings),
        definitions=o.definitions,
    )


def steps(o: Observed) -> tuple[Step, ...]:
    seats, companions = o.deployment.seats, o.deployment.companions
    started, added, leaving = _started(o), _added(o), leavers(o)
    stale = sorted((one for one in seats if is_stale(o, one)), key=lambda one: _restart_order(o, one))
    together = [one for one in seats if one in stale] if any(one.together for one in stale) else []
    down = [one for one in stale if is_down(o, one) and not together]
    rolled = [one for one in stale if one not in down and not together]
    # New members join a cluster of one version and configuration. A new size alone waits for them, since more members
    # make its restarts safer.
    first = [one for one in rolled if one.differences or one.name in o.deployment.intent.underway]
    early = [one for one in companions if one.wanted and one.early]
    late = [one for one in companions if one.wanted and one not in early]
    surplus = [one for one in seats if one not in leaving and one.deployed and not one.wanted]
    members, installs = _members(o), _installs(o, early=True)
    found = (
        _step(StepKind.DEPLOY, early if installs else (), "deploy {}"),
        *installs,
        _step(StepKind.DEPLOY, [*started, *(() if installs else early)], "deploy {}", upgrade.consent(o, started)),
        _full_stop(together),
        _step(StepKind.REPAIR, down, "restart {}: not serving now", upgrade.consent(o, down)),
        _step(StepKind.CATCH_UP, _catching_up(o, stale), "wait for {} to catch up"),
        _flags(o),
        *(_restart(o, one, members) for one in first),
        *(_step(StepKind.ADD, [one], "add {}") for one in added),
        *(_restart(o, one, members + len(added)) for one in rolled if one not in first),
        _step(StepKind.RETIRE, leaving, "move all replicas off {}, which leave the cluster", Consent.SHRINKS),
        _step(StepKind.REMOVE, [*leaving, *surplus], "remove {}; volumes stay"),
        _spread(o, added),
        definitions.step(o),
        *_installs(o, early=False),
        _step(StepKind.DEPLOY, late, "deploy {}"),
        _step(StepKind.REMOVE, [one for one in companions if not one.wanted], "remove {}; volumes stay"),
    )
    return tuple(filter(None, found))


def leavers(o: Observed) -> list[Seat]:
    """Members beyond the wanted size, the last one first. While nobody lists members, each may be one."""
    if o.deployment.size is None:
        return []
    unwanted = [one for one in reversed(o.deployment.seats) if not one.wanted]
    return [one for one in unwanted if (one.deployed if o.survey.listed is None else o.survey.lists(one.node))]


def is_stale(o: Observed, seat: Seat) -> bool:
    """Does it have to be restarted? One that leaves keeps its size, and one that has left keeps everything."""
    if not seat.deployed or not (seat.wanted or seat in leavers(o)):
        return False
    intent, size = o.deployment.intent, o.deployment.size
    begun = intent.underway.get(seat.name)
    ordered = seat.revision in (intent.restart.get(seat.name), begun.revision if begun else None)
    return ordered or bool(seat.differences) or (seat.wanted and size not in (None, seat.size))


def is_down(o: Observed, seat: Seat) -> bool:
    """Is it known not to serve? Stopping it then costs nothing, and the wanted description may be its cure."""
    serves = o.survey.member(seat.node).serves
    return serves is False or (serves is None and not seat.runs)


def _members(o: Observed) -> int:
    return len(o.survey.listed or [one for one in o.deployment.seats if one.deployed])


def _started(o: Observed) -> list[Seat]:
    """All members of a new cluster, and known members that are missing: those have to run even to leave."""
    missing = [one for one in o.deployment.seats if not one.deployed]
    if o.deployment.size is None:
        return [one for one in missing if one.wanted]
    is_new = o.survey.listed == () or len(missing) == len(o.deployment.seats)
    return [one for one in missing if (one.wanted if is_new else o.survey.lists(one.node))]


def _added(o: Observed) -> list[Seat]:
    started = _started(o)
    return [one for one in o.deployment.seats if one.wanted and not one.deployed and one not in started]


def _catching_up(o: Observed, stale: Sequence[Seat]) -> list[Seat]:
    underway = o.deployment.intent.underway
    begun = [one for one in o.deployment.seats if one.name in underway and one.deployed and one not in stale]
    return [one for one in begun if one.wanted or (one in leavers(o) and not underway[one.name].leaves)]


def _restart_order(o: Observed, seat: Seat) -> tuple[bool, ...]:
    """One that is out of service already comes first, and the master last, so that its label moves only once."""
    begun = seat.name in o.deployment.intent.underway
    member = o.survey.member(seat.node)
    return not begun, not member.drained, not keeps_clients_out(member.logins), seat.node == o.survey.master


def _restart(o: Observed, seat: Seat, members: int) -> Step:
    name = f"{seat.name} (the master)" if seat.node == o.survey.master and members > 1 else seat.name
    if members < REDUNDANT:
        return Step(StepKind.RESTART, (seat.name,), f"restart {name}", Consent.OUTAGE)
    return Step(StepKind.RESTART, (seat.name,), f"drain, restart and catch up {name}")


def _full_stop(seats: Sequence[Seat]) -> Step | None:
    names, why = tuple(one.name for one in seats), next((one.together for one in seats if one.together), "")
    return (
        Step(StepKind.FULL_STOP, names, f"restart {', '.join(names)} together: {why}", Consent.OUTAGE)
        if seats
        else None
    )


def _installs(o: Observed, *, early: bool) -> list[Step]:
    """They need consent, as an outdated copy of the settings would bring back the secrets that were rotated out."""
    found = o.deployment
    new = {name for name, begun in found.intent.rotating.items() if found.fingerprints.get(name, "") == begun}
    due = [one for one in found.credentials if one.early == early]
    return [
        Step(StepKind.INSTALL, (one.name,), one.words, None if one.name in new else Consent.NEW_SECRET) for one in due
    ]


def _flags(o: Observed) -> Step | None:
    flags = upgrade.flags_to_enable(o)
    words = f"enable the feature flags of the running RabbitMQ: {', '.join(flags)}"
    return Step(StepKind.FLAGS, (), words, Consent.IRREVERSIBLE) if flags else None


def _spread(o: Observed, added: Sequence[Seat]) -> Step | None:
    is_due = o.deployment.size is not None and (added or o.deployment.intent.spread)
    return Step(StepKind.SPREAD, (), "spread replicas and leaders over all members") if is_due else None


def _step(
    kind: StepKind, things: Iterable[Seat | Companion], words: str, consent: Consent | None = None
) -> Step | None:
    names = tuple(one.name for one in things)
    return Step(kind, names, words.format(", ".join(names)), consent) if names else None


def _differences(o: Observed) -> Iterator[str]:
    """What all members have in common is said once."""
    deployed = [one for one in o.deployment.seats if one.deployed]
    size, members = o.deployment.size, _members(o)
    if change := upgrade.change(o):
        yield change
    if deployed and size not in (None, members):
        yield f"members: {members} -> {size}"
    stale = [one for one in deployed if is_stale(o, one)]
    if size == members and (behind := [one.name for one in stale if one.wanted and one.size != size]):
        yield f"{', '.join(behind)}: RMQCLUSTER_SIZE becomes {size}"
    for line in dict.fromkeys(chain.from_iterable(one.differences for one in stale)):
        names = [one.name for one in stale if line in one.differences]
        yield line if len(names) == len(deployed) else f"{', '.join(names)}: {line}"
    for companion in o.deployment.companions if deployed else ():
        yield from (f"{companion.name}: {line}" for line in companion.differences)


def _effects(found: Sequence[Step], single_copies: str) -> Iterator[str]:
    kinds = {step.kind for step in found}
    drains = any(step.kind is StepKind.RESTART and step.consent is not Consent.OUTAGE for step in found)
    if StepKind.FULL_STOP in kinds:
        yield "No client is served until the members are back. Confirmed messages stay."
    elif any(step.consent is Consent.OUTAGE for step in found):
        yield "No client is served while a member restarts: the cluster has too few members for a majority without it."
    elif StepKind.RESTART in kinds:
        yield "Clients of each restarted member reconnect. One member is away at a time, and so are its classic queues."
        if single_copies:
            yield f"Queues with one copy are unavailable while their member restarts: {single_copies}"
    if StepKind.RETIRE in kinds:
        yield "Clients of the members that leave reconnect to the others: take those members out of their server lists."
    if kinds & {StepKind.RETIRE, StepKind.SPREAD}:
        yield "Publishers pause for a moment when the leader of their queue moves."
    if drains or kinds & {StepKind.RETIRE, StepKind.SPREAD}:
        yield "Any stream restarts when its leader is moved, which interrupts its clients on all members."
