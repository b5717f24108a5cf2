"""Derives the remaining steps of a rollout from what is observed. Pure.

There is no list of finished steps: a step is done when it no longer follows from the observation, which includes the
*intent* that the platform stores about an unfinished change. If several things change at once, they come in this order:
the services that members depend on, the members' new secrets, members that are down, feature flags, restarts, the
cluster's size, the definitions, and everything else.

Members that are down restart first and together: stopping them costs nothing, and the change may fix them. Feature
flags can be enabled only until the first member runs the next series. New members come after the restarts, so that they
meet one version, and the definitions come late because they may need that version or a new plugin.

The parameter `o` holds the reports of the platform and of the cluster (`o.survey`). A *seat* is the place of one
possible member, and a *companion* is any other service. A member is *stale* if it has to be restarted, and *underway*
if its restart, addition or retirement has begun.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from rmqcluster.base.commands import UP
from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.deploy.rollout import definitions, rotation, upgrade
from rmqcluster.deploy.rollout.model import (
    Companion,
    Consent,
    DefinitionsPlan,
    Deployment,
    Observed,
    RolloutPlan,
    Seat,
    Step,
    StepKind,
)

REDUNDANT = 3  # the fewest members of which a majority still serves while one is away


def plan(o: Observed) -> RolloutPlan:
    """Return the plan for the operator: the differences, the steps, their effects, refusals and warnings.

    It has only the refusals that follow from `o`. `Observer.plan` adds those for which the cluster has to be asked.
    """
    remaining_steps = steps(o)
    definitions_plan = o.definitions or DefinitionsPlan()
    not_compared = definitions.not_compared(o, has_steps=bool(remaining_steps))
    doubts = [definitions.NOT_COMPARED.format(not_compared)] if not_compared else []
    return RolloutPlan(
        differences=(*_differences(o), *definitions.differences(o)),
        steps=remaining_steps,
        effects=(*_effects(remaining_steps, o.survey.single_copies), *definitions.effects(definitions_plan)),
        afterwards=(*upgrade.afterwards(o), *definitions.advice(definitions_plan)),
        refusals=(
            *(upgrade.refusals(o) or upgrade.protection_refusals(o)),
            *rotation.refusals(o),
            *expiry_refusals(o.deployment),
            *definitions_plan.refusals,
        ),
        warnings=(*upgrade.warnings(o), *definitions_plan.warnings, *doubts),
        definitions=o.definitions,
        follows_unfinished=o.survey.has_unfinished_rollout is True,
        not_compared=not_compared,
    )


def steps(o: Observed) -> tuple[Step, ...]:
    """Return the steps that remain, in the order in which they are carried out."""
    seats = o.deployment.seats
    companions = o.deployment.companions
    started = _started(o)
    added = _added(o)
    leaving = leavers(o)
    stale = sorted((seat for seat in seats if is_stale(o, seat)), key=lambda seat: _restart_order(o, seat))
    stopped_together = [seat for seat in seats if seat in stale] if any(seat.together for seat in stale) else []
    down = [seat for seat in stale if is_down(o, seat) and not stopped_together]
    one_at_a_time = [seat for seat in stale if seat not in down and not stopped_together]
    # New members have to join a cluster of one version and configuration, so most restarts come before they are
    # added. A restart that only changes the size comes afterwards, because more members make it safer.
    before_adding = [seat for seat in one_at_a_time if seat.differences or seat.name in o.deployment.intent.underway]
    early_companions = [companion for companion in companions if companion.wanted and companion.early]
    late_companions = [companion for companion in companions if companion.wanted and companion not in early_companions]
    # These are deployed but not wanted, and are no longer members, so they need not be retired.
    surplus = [seat for seat in seats if seat not in leaving and seat.deployed and not seat.wanted]
    member_count = _members(o)
    early_installs = _installs(o, early=True)
    # A secret can be installed only on a server that runs. So if there is one to install, the early companions get a
    # step of their own before that. Otherwise they are deployed together with the members that are started.
    before_installs = early_companions if early_installs else []
    with_started = [] if early_installs else early_companions
    unwanted_companions = [companion for companion in companions if not companion.wanted]
    # A step with nothing to do is None.
    possible_steps = (
        _step(StepKind.DEPLOY, before_installs, "deploy {}"),
        *early_installs,
        _step(StepKind.DEPLOY, [*started, *with_started], "deploy {}", upgrade.consent(o, started)),
        _full_stop(stopped_together),
        _step(StepKind.REPAIR, down, "restart {}: not serving now", upgrade.consent(o, down)),
        _step(StepKind.CATCH_UP, _catching_up(o, stale), "wait for {} to catch up"),
        _flags(o),
        *(_restart(o, seat, member_count) for seat in before_adding),
        *(_step(StepKind.ADD, [seat], "add {}") for seat in added),
        *(_restart(o, seat, member_count + len(added)) for seat in one_at_a_time if seat not in before_adding),
        _step(StepKind.RETIRE, leaving, "move all replicas off {}, which leave the cluster", Consent.SHRINKS),
        _step(StepKind.REMOVE, [*leaving, *surplus], "remove {}; volumes stay"),
        _spread(o, added),
        definitions.step(o),
        *_installs(o, early=False),
        _step(StepKind.DEPLOY, late_companions, "deploy {}"),
        _step(StepKind.REMOVE, unwanted_companions, "remove {}; volumes stay"),
    )
    return tuple(filter(None, possible_steps))


def leavers(o: Observed) -> list[Seat]:
    """Return the members beyond the wanted size, the last one first.

    While the cluster does not report who its members are, every deployed seat is assumed to be one.
    """
    if o.deployment.size is None:
        return []
    unwanted = [seat for seat in reversed(o.deployment.seats) if not seat.wanted]
    return [seat for seat in unwanted if (seat.deployed if o.survey.listed is None else o.survey.lists(seat.node))]


def is_stale(o: Observed, seat: Seat) -> bool:
    """Tell whether this member has to be restarted, because it differs from what is wanted or a restart was ordered.

    A member that is leaving is not restarted for a new size alone, and one that has left is not restarted at all.
    """
    if not seat.deployed or not (seat.wanted or seat in leavers(o)):
        return False
    intent = o.deployment.intent
    size = o.deployment.size
    underway = intent.underway.get(seat.name)
    is_restart_ordered = seat.revision in (intent.restart.get(seat.name), underway.revision if underway else None)
    return is_restart_ordered or bool(seat.differences) or (seat.wanted and size not in (None, seat.size))


def is_down(o: Observed, seat: Seat) -> bool:
    """Tell whether this member does not serve: the cluster says so, or cannot tell while its process does not run.

    Stopping it then costs nothing, and the change may be what fixes it.
    """
    serves = o.survey.member(seat.node).serves
    return serves is False or (serves is None and not seat.runs)


def expiry_refusals(deployment: Deployment) -> Iterator[str]:
    """Refuse a plain restart while a certificate has expired, because no member would come back."""
    if deployment.has_expired_certificate and deployment.size is None:
        yield f"the certificates have expired, and a restart does not renew them. Type: {UP}"


def _members(o: Observed) -> int:
    """Count the members that the cluster lists, or the deployed ones if it lists none."""
    return len(o.survey.listed or [seat for seat in o.deployment.seats if seat.deployed])


def _started(o: Observed) -> list[Seat]:
    """Return the undeployed members that are simply started, instead of being added one at a time.

    Those are all wanted members of a new cluster, or else the missing members that the cluster still lists. These have
    to run even in order to leave.
    """
    missing = [seat for seat in o.deployment.seats if not seat.deployed]
    if o.deployment.size is None:
        return [seat for seat in missing if seat.wanted]
    is_new = o.survey.listed == () or len(missing) == len(o.deployment.seats)
    return [seat for seat in missing if (seat.wanted if is_new else o.survey.lists(seat.node))]


def _added(o: Observed) -> list[Seat]:
    """Return the wanted members that have yet to join the existing cluster."""
    started = _started(o)
    return [seat for seat in o.deployment.seats if seat.wanted and not seat.deployed and seat not in started]


def _catching_up(o: Observed, stale: Sequence[Seat]) -> list[Seat]:
    """Return the members that were restarted or added, and whose return has not been recorded yet."""
    underway = o.deployment.intent.underway
    redeployed = [seat for seat in o.deployment.seats if seat.name in underway and seat.deployed and seat not in stale]
    return [seat for seat in redeployed if seat.wanted or (seat in leavers(o) and not underway[seat.name].leaves)]


def _restart_order(o: Observed, seat: Seat) -> tuple[bool, ...]:
    """Return the key by which restarts are sorted.

    A member that is already out of service comes first. The master comes last, so that its label moves only once.
    """
    is_underway = seat.name in o.deployment.intent.underway
    member = o.survey.member(seat.node)
    return not is_underway, not member.drained, not keeps_clients_out(member.logins), seat.node == o.survey.master


def _restart(o: Observed, seat: Seat, member_count: int) -> Step:
    """Return the step that restarts this member. In a cluster that is too small, it is an outage and needs consent."""
    name = f"{seat.name} (the master)" if seat.node == o.survey.master and member_count > 1 else seat.name
    if member_count < REDUNDANT:
        return Step(StepKind.RESTART, (seat.name,), f"restart {name}", Consent.OUTAGE)
    if seat.changes_host:
        return Step(StepKind.RESTART, (seat.name,), f"copy the data, then drain, move and catch up {name}")
    return Step(StepKind.RESTART, (seat.name,), f"drain, restart and catch up {name}")


def _full_stop(seats: Sequence[Seat]) -> Step | None:
    """Return the step that restarts these members at once, or None if there are none."""
    names = tuple(seat.name for seat in seats)
    reason = next((seat.together for seat in seats if seat.together), "")
    return (
        Step(StepKind.FULL_STOP, names, f"restart {', '.join(names)} together: {reason}", Consent.OUTAGE)
        if seats
        else None
    )


def _installs(o: Observed, *, early: bool) -> list[Step]:
    """Return the steps that install new secrets: those that members use if `early`, and otherwise the rest.

    A step needs consent unless it continues a recorded rotation, because an outdated copy of the settings would bring
    back the secrets that were rotated out.
    """
    deployment = o.deployment
    being_rotated = {
        name
        for name, fingerprint in deployment.intent.rotating.items()
        if deployment.fingerprints.get(name, "") == fingerprint
    }
    due = [credential for credential in deployment.credentials if credential.early == early]
    return [
        Step(
            StepKind.INSTALL,
            (credential.name,),
            credential.words,
            None if credential.name in being_rotated else Consent.NEW_SECRET,
        )
        for credential in due
    ]


def _flags(o: Observed) -> Step | None:
    """Return the step that enables feature flags before an upgrade, or None if there are none to enable."""
    flags = upgrade.flags_to_enable(o)
    description = f"enable the feature flags of the running RabbitMQ: {', '.join(flags)}"
    return Step(StepKind.FLAGS, (), description, Consent.IRREVERSIBLE) if flags else None


def _spread(o: Observed, added: Sequence[Seat]) -> Step | None:
    """Return the step that moves replicas onto new members, or None if there are no new members."""
    is_due = o.deployment.size is not None and (added or o.deployment.intent.spread)
    return Step(StepKind.SPREAD, (), "spread replicas and leaders over all members") if is_due else None


def _step(
    kind: StepKind, services: Iterable[Seat | Companion], template: str, consent: Consent | None = None
) -> Step | None:
    """Return a step for these members or companions, or None if there are none. Their names fill in `template`."""
    names = tuple(service.name for service in services)
    return Step(kind, names, template.format(", ".join(names)), consent) if names else None


def _differences(o: Observed) -> Iterator[str]:
    """Yield a line for each thing that changes. A difference that all members have is given once, without names."""
    deployed = [seat for seat in o.deployment.seats if seat.deployed]
    size = o.deployment.size
    member_count = _members(o)
    if version_change := upgrade.change(o):
        yield version_change
    if deployed and size not in (None, member_count):
        yield f"members: {member_count} -> {size}"
    stale = [seat for seat in deployed if is_stale(o, seat)]
    if size == member_count and (with_old_size := [seat.name for seat in stale if seat.wanted and seat.size != size]):
        yield f"{', '.join(with_old_size)}: RMQCLUSTER_SIZE becomes {size}"
    for line in dict.fromkeys(chain.from_iterable(seat.differences for seat in stale)):
        names = [seat.name for seat in stale if line in seat.differences]
        yield line if len(names) == len(deployed) else f"{', '.join(names)}: {line}"
    for companion in o.deployment.companions if deployed else ():
        yield from (f"{companion.name}: {line}" for line in companion.differences)


def _effects(planned_steps: Sequence[Step], single_copies: str) -> Iterator[str]:
    """Yield what clients will notice of these steps. `single_copies` names the queues that have only one copy."""
    kinds = {step.kind for step in planned_steps}
    drains = any(step.kind is StepKind.RESTART and step.consent is not Consent.OUTAGE for step in planned_steps)
    if StepKind.FULL_STOP in kinds:
        yield "No client is served until the members are back. Persistent messages stay."
    elif any(step.consent is Consent.OUTAGE for step in planned_steps):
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
