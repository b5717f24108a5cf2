"""Decides when `finalize` may enable RabbitMQ's feature flags, and in which order. Pure.

`view` is one reading of Redis.
"""

from collections.abc import Collection, Iterable, Mapping

from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.adoption import NOT_ADOPTED, is_pending
from rmqcluster.cluster.core.differences import VERSIONS_DIFFER, by_node
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.versions import KHEPRI, series
from rmqcluster.cluster.status.format import shown


def in_order(flags: Iterable[str]) -> list[str]:
    """Sort the flags in the order in which to enable them, with Khepri last.

    RabbitMQ itself enables whatever a flag depends on.
    """
    return sorted(flags, key=lambda flag: (flag == KHEPRI, flag))


def running_versions(view: StoreView) -> dict[str, str | None]:
    """Return the RabbitMQ version of each listed member, or None for one whose broker is not ready.

    Such a member may announce a version that has never opened its disk.
    """
    ready_versions = {
        node: announcement.version
        for node, announcement in view.announcements.items()
        if announcement.broker is BrokerPhase.READY
    }
    return {node: ready_versions.get(node) for node in members.listed(view)}


def mixed(versions: Mapping[str, str | None], *, patches_count: bool) -> str | None:
    """Return a refusal if the known versions differ, or else None. Without `patches_count`, only the series counts."""
    known_versions = {node: version for node, version in versions.items() if version}
    if len({version if patches_count else series(version) for version in known_versions.values()}) <= 1:
        return None
    return f"{VERSIONS_DIFFER} ({by_node(known_versions)}): finish the upgrade first"


def unready(view: StoreView, flags: Collection[str]) -> str | None:
    """Return why the cluster is not ready to enable these flags, or None if it is.

    Above all, every member has to serve and see the others, because one that misses the enabling of a flag may be
    unable to return.
    """
    if is_pending(view.announcements.values()):
        return from_member(NOT_ADOPTED)
    listed = members.listed(view)
    if not listed:
        return f"no member reports a running broker to Redis. See: {STATUS}"
    problems = [
        f"{node} {reason}"
        for node in sorted(listed.union(members.on_the_way(view)))
        if (reason := members.not_serving(view, node))
    ]
    problems = problems or [
        f"{node} does not see {other}"
        for node, broker_view in sorted(members.broker_views(view).items())
        for other in sorted(listed - broker_view.running)
    ]
    if problems:
        return f"all members have to serve, but {'; '.join(problems)}. See: {STATUS}"
    if view.change is not None and view.change.node:
        return f"a change is restarting members ({shown(view.change.text)}): wait for its end"
    if KHEPRI in flags and (alarms := members.alarms(view)):
        return f"there is an alarm ({', '.join(alarms)}), and the migration to Khepri needs room. Fix it first"
    return None
