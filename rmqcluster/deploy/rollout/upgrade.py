"""What a change of the RabbitMQ version adds to a plan. Pure."""

from collections.abc import Iterable, Iterator

from rmqcluster.base.commands import FINALIZE, STATUS
from rmqcluster.cluster.core import versions
from rmqcluster.cluster.core.queues.plugin_data import DRAIN, MANUAL
from rmqcluster.cluster.core.versions import KHEPRI
from rmqcluster.deploy.rollout.model import Consent, Observed, Seat

STORE_CHOICE = (4, 2)  # the series whose `finalize` migrates to Khepri
BEFORE_KHEPRI = f"a plugin has data in Mnesia that the move to Khepri would delete: first {DRAIN}; see {MANUAL}"


def running(o: Observed) -> dict[str, str]:
    """Node -> version, of the members that serve. The disk of any other is guarded by its own supervisor."""
    deployed = {one.node: one.version for one in o.deployment.seats if one.deployed}
    found = {node: one.version or deployed.get(node) for node, one in o.survey.members.items() if one.serves}
    return {node: version for node, version in found.items() if version}


def is_hop(o: Observed) -> bool:
    """Does a member serve on another series than the wanted one?"""
    target = versions.series(o.deployment.version)
    return target is not None and any(versions.series(one) != target for one in running(o).values())


def begins(o: Observed) -> bool:
    """Is it a hop that no member has made yet? Flags can only be enabled until then."""
    target = versions.series(o.deployment.version)
    deployed = [one.version for one in o.deployment.seats if one.deployed]
    return is_hop(o) and target not in map(versions.series, [*running(o).values(), *deployed])


def flags_to_enable(o: Observed) -> list[str]:
    """RabbitMQ expects all stable flags before a hop. Khepri is a migration, which `finalize` does on request."""
    return sorted((o.features.pending or frozenset()) - {KHEPRI}) if begins(o) else []


def change(o: Observed) -> str:
    target = o.deployment.version
    found = {one.version or o.survey.member(one.node).version for one in o.deployment.seats if one.deployed}
    old = sorted(one for one in found if one and one != target)
    return f"RabbitMQ: {', '.join(old)} -> {target}" if target and old else ""


def refusals(o: Observed) -> tuple[str, ...]:
    target, features = o.deployment.version, o.features
    if target is None:
        return ()
    deprecated = features.deprecated and features.deprecated - o.deployment.permitted
    found = versions.upgrade_refusals(target, running(o), features.enabled, features.pending or frozenset(), deprecated)
    if not found and begins(o) and features.pending is None:
        return (f"the feature flags could not be read, so the upgrade to {target} cannot be checked. See: {STATUS}",)
    needs_khepri = found and (versions.series(target) or STORE_CHOICE) > STORE_CHOICE and _would_lose_data(o)
    return (*([BEFORE_KHEPRI] if needs_khepri else []), *(f"{one.why}. To do: {one.fix}" for one in found))


def _would_lose_data(o: Observed) -> bool:
    return KHEPRI not in (o.features.enabled or ()) and o.features.has_unmigrated_data is True


def consent(o: Observed, seats: Iterable[Seat]) -> Consent | None:
    """Why starting these members, which do not serve, needs consent. It is not refused: it may be their repair."""
    return Consent.DOWNGRADE if _on_later_patch(o, seats) else None


def _on_later_patch(o: Observed, seats: Iterable[Seat]) -> list[Seat]:
    """Of the wanted series only: a supervisor does not open a volume of a later one."""
    target, serving = o.deployment.version or "", running(o)
    idle = [one for one in seats if one.node not in serving and versions.series(one.version) == versions.series(target)]
    return [one for one in idle if one.version and versions.is_older(target, one.version)]


def _unconfirmed(o: Observed) -> Iterator[str]:
    """What `refusals` cannot judge, as it knows only the members that serve."""
    target, wanted = o.deployment.version, [one for one in o.deployment.seats if one.wanted]
    due = [one for one in wanted if one.differences or not one.deployed]
    if not due:
        return
    known = {one.version for one in wanted} - {None}
    if target is None:
        yield "the new RabbitMQ does not tell its version, so it is not checked. Make sure that it is no older release"
    elif later := _on_later_patch(o, due):
        yield (
            f"RabbitMQ {target} is older than {later[0].version}, which {later[0].name} had. "
            f"RabbitMQ supports no downgrade: use {later[0].version} or later if you can"
        )
    elif not running(o) and not (known and all(_is_in_step(one or "", target) for one in known)):
        yield (
            f"no member tells its version, so the step to RabbitMQ {target} is not checked. A member refuses data of "
            "an unsuitable series, but not of a later patch release"
        )


def _is_in_step(version: str, target: str) -> bool:
    """Is it blank, or of the wanted series?"""
    return not version or versions.series(version) == versions.series(target)


def warnings(o: Observed) -> tuple[str, ...]:
    found = [*_unconfirmed(o), versions.warning(o.deployment.version) if is_hop(o) else ""]
    if is_hop(o) or not running(o):
        found.append(versions.turned_off(o.deployment.version))
    if begins(o) and o.features.deprecated is None:
        found.append("the running RabbitMQ does not tell which deprecated features are in use; read the release notes")
    if begins(o):
        found.append(versions.undetectable(o.deployment.version))
    return tuple(filter(None, found))


def afterwards(o: Observed) -> tuple[str, ...]:
    if not is_hop(o):
        return ()
    migrates = versions.series(o.deployment.version) == STORE_CHOICE and KHEPRI not in (o.features.enabled or ())
    more = " and migrates to Khepri, which 4.3 requires" if migrates else ""
    then = f"`{FINALIZE}` enables the new feature flags{more}"
    if migrates and _would_lose_data(o):
        then = f"`{FINALIZE} --keep-mnesia` enables the new feature flags. 4.3 requires Khepri, but {BEFORE_KHEPRI}"
    return (f"A member that has run RabbitMQ {o.deployment.version} cannot go back.", f"Afterwards: {then}.")
