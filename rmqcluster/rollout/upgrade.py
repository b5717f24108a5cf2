"""What a change of the RabbitMQ version adds to a plan. Pure."""

from rmqcluster.core import versions
from rmqcluster.rollout.model import Observed

KHEPRI = "khepri_db"
STORE_CHOICE = (4, 2)  # the series whose `finalize` migrates to Khepri


def running(o: Observed) -> dict[str, str]:
    """Node -> version, of the members that serve. The disk of any other is guarded by its own supervisor."""
    return {node: one.version for node, one in o.survey.members.items() if one.serves and one.version}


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
        return (f"the feature flags could not be read, so the upgrade to {target} cannot be checked. See: make status",)
    return tuple(f"{one.why}. To do: {one.fix}" for one in found)


def warnings(o: Observed) -> tuple[str, ...]:
    found = [versions.warning(o.deployment.version)] if is_hop(o) else []
    if begins(o) and o.features.deprecated is None:
        found.append("the running RabbitMQ does not tell which deprecated features are in use; read the release notes")
    return tuple(filter(None, found))


def afterwards(o: Observed) -> tuple[str, ...]:
    if not is_hop(o):
        return ()
    migrates = versions.series(o.deployment.version) == STORE_CHOICE and KHEPRI not in (o.features.enabled or ())
    more = " and migrates to Khepri, which 4.3 requires" if migrates else ""
    return (
        f"A member that has run RabbitMQ {o.deployment.version} cannot go back.",
        f"Afterwards: `rmqcluster finalize` enables the new feature flags{more}.",
    )
