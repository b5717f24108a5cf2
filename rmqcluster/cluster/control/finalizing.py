"""When feature flags may be enabled, and in which order. Pure."""

from collections.abc import Collection, Iterable, Mapping

from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.cluster.control import members as m
from rmqcluster.cluster.core.adoption import NOT_ADOPTED, is_pending
from rmqcluster.cluster.core.differences import VERSIONS_DIFFER, by_node
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.versions import KHEPRI, series
from rmqcluster.cluster.status.format import shown


def in_order(flags: Iterable[str]) -> list[str]:
    """Khepri last. RabbitMQ enables what a flag depends on by itself."""
    return sorted(flags, key=lambda flag: (flag == KHEPRI, flag))


def running_versions(view: StoreView) -> dict[str, str | None]:
    """Of the listed members. One whose broker is not up may announce a version that never opened its disk."""
    up = {node: said.version for node, said in view.announcements.items() if said.broker is BrokerPhase.READY}
    return {node: up.get(node) for node in m.listed(view)}


def mixed(versions: Mapping[str, str | None], *, patches_count: bool) -> str | None:
    known = {node: version for node, version in versions.items() if version}
    if len({version if patches_count else series(version) for version in known.values()}) <= 1:
        return None
    return f"{VERSIONS_DIFFER} ({by_node(known)}): finish the upgrade first"


def unready(view: StoreView, flags: Collection[str]) -> str | None:
    """A member that misses the enabling of a flag may be unable to return."""
    if is_pending(view.announcements.values()):
        return from_member(NOT_ADOPTED)
    listed = m.listed(view)
    if not listed:
        return f"no member reports a running broker to Redis. See: {STATUS}"
    away = [f"{node} {why}" for node in sorted(listed.union(m.on_the_way(view))) if (why := m.not_serving(view, node))]
    away = away or [
        f"{node} does not see {other}"
        for node, seen in sorted(m.broker_views(view).items())
        for other in sorted(listed - seen.running)
    ]
    if away:
        return f"all members have to serve, but {'; '.join(away)}. See: {STATUS}"
    if view.change is not None and view.change.node:
        return f"a change is restarting members ({shown(view.change.text)}): wait for its end"
    if KHEPRI in flags and (alarms := m.alarms(view)):
        return f"there is an alarm ({', '.join(alarms)}), and the migration to Khepri needs room. Fix it first"
    return None
