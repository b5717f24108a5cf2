"""The rows of a status: which members are known, whose broker runs, and whose membership is confirmed."""

from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.cluster.core.hosts import host_name, own_address
from rmqcluster.cluster.core.links import merged
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Policy, View
from rmqcluster.cluster.core.records import FROZEN, SET_ASIDE, STOPPING, UNRESPONSIVE
from rmqcluster.cluster.core.remarks import Hold, parts_of
from rmqcluster.cluster.status.format import advice_for, in_full, name, shown
from rmqcluster.cluster.status.model import MemberStatus, Sources


def known_views(sources: Sources) -> dict[str, View]:
    """Return the newest view of each broker, by node name. A direct answer outranks the announcement in Redis."""
    announced = sources.store.announcements if sources.store else {}
    views = {node: announced.view for node, announced in announced.items() if announced.view is not None}
    for node, report in sources.reports.items():
        if report.view is not None:
            views[node] = report.view
        elif report.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING):
            views.pop(node, None)  # Redis may still have the view of a broker that was killed
    return views | dict(sources.views)


def member_names(sources: Sources) -> list[str]:
    """Return the names of all known members: registered, announced, listed by a broker, or named by a supervisor."""
    names = set(sources.reports) | set(sources.views) | sources.named
    if sources.store is not None:
        names |= sources.store.members | set(sources.store.announcements) | set(sources.store.heartbeats)
    for view in known_views(sources).values():
        names |= view.members
    return sorted(names)


def is_running(node: str, said: Announcement | None, views: Mapping[str, View]) -> bool | None:
    """Tell whether the broker of `node` runs, or return None if that is unknown. `said` is its announcement.

    The broker's own view decides first, then an announcement that it is down or starting, and then the views of the
    brokers that list it. If none lists it, it runs if it answers its supervisor. A live process proves nothing, because
    it may be frozen.
    """
    own_view = views.get(node)
    if own_view is not None:
        return node in own_view.running
    if said is not None and said.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING):
        return False
    peer_views = [view for view in views.values() if node in view.members]
    if any(node in view.running for view in peer_views):
        return True
    if peer_views:
        return False
    return said.answers if said is not None else None


def membership_confirmed(node: str, policy: Policy, views: Mapping[str, View]) -> bool | None:
    """Tell whether `node` lists a majority that lists it too, counting itself. Returns None if too few were read.

    The majority is of the expected size or of the listed members, whichever is larger.
    """
    own_view = views.get(node)
    if own_view is None:
        return None
    if node not in own_view.members:
        return False
    needed = max(policy.size, len(own_view.members)) // 2 + 1
    agreeing = sum(1 for peer in own_view.members if peer in views and node in views[peer].members)
    unheard = sum(1 for peer in own_view.members if peer not in views)
    if agreeing >= needed:
        return True
    return None if agreeing + unheard >= needed else False


def describe_members(sources: Sources) -> tuple[MemberStatus, ...]:
    """Return one row for each member, sorted by name."""
    views = known_views(sources)
    rows = [_describe_member(node, sources, views) for node in member_names(sources)]
    # The others know of a member that is set aside even if it does not reach Redis.
    aside = merged(row.links for row in rows).aside
    return tuple(replace(row, state=SET_ASIDE, running=False) if row.node == aside else row for row in rows)


def _describe_member(node: str, sources: Sources, views: Mapping[str, View]) -> MemberStatus:
    """Build a member's row. Its own word on its membership counts, unless its broker is down or was asked directly."""
    store = sources.store
    announced = sources.reports.get(node) or (store.announcements.get(node) if store else None)
    running = is_running(node, announced, views)
    tls = announced.tls if announced else None
    mutual = False if running is False else membership_confirmed(node, sources.policy, views)
    if running is not False and announced is not None and announced.mutual is not None and node not in sources.views:
        mutual = announced.mutual
    disk = announced.disk_health if announced else None
    return MemberStatus(
        node=name(node),
        role="master" if store is not None and store.master == node else "member",
        registered=None if store is None else node in store.members,
        heartbeat_age_seconds=_heartbeat_age(node, sources),
        running=running,
        mutual=mutual,
        state=_state(node, announced, sources, running),
        version=_optional(announced.version if announced else None),
        http=_optional(own_address(node, announced.http if announced else None)),
        management=_optional(
            own_address(node, (announced.management if announced else None) or sources.management.get(node))
        ),
        held=_held(announced.held, sources) if announced and announced.held else None,
        held_kind=announced.held.kind if announced and announced.held else None,
        held_parts=parts_of(announced.held) if announced and announced.held else None,
        drained=announced.drained if announced else None,
        tls=_optional(tls.mode if tls else None),
        certificate_days=tls.certificate_days if tls else None,
        ca_days=tls.ca_days if tls else None,
        public_certificate_days=tls.public_certificate_days if tls else None,
        expiring=tls.expiring if tls else None,
        expired=tls.expired if tls else None,
        disk_state=_optional(disk.state if disk else None),
        disk_path=_optional(disk.path if disk else None),
        host=_optional(host_name(announced.host) if announced and announced.host else None),
        logins=announced.logins if announced and not sources.ignores_logins else None,
        links=announced.links if announced else None,
        reaches=announced.reaches if announced else None,
    )


def _heartbeat_age(node: str, sources: Sources) -> float | None:
    """Return the seconds since the last heartbeat, judged by the TTL left on its key, or None if there is none."""
    if sources.store is None or node not in sources.store.heartbeats:
        return None
    ttl_left = sources.store.heartbeats[node] - sources.store_age_seconds
    return None if ttl_left <= 0 else round(max(0.0, sources.policy.ttl_seconds - ttl_left), 1)


def _state(node: str, announced: Announcement | None, sources: Sources, running: bool | None) -> str | None:
    """Return the word for a member's state, preferably from its announcement, or None if it is unknown."""
    if announced is not None and announced.answers is False and announced.state not in (FROZEN, STOPPING):
        return UNRESPONSIVE
    if announced is not None and announced.drained and announced.broker is BrokerPhase.READY:
        return "drained"
    if announced is not None and announced.state:
        return shown(announced.state, 60)
    if announced is not None and announced.broker is not BrokerPhase.READY:
        return announced.broker.value
    if running:
        return "running"
    if sources.store is None and running is None:
        return None
    if _heartbeat_age(node, sources) is None:
        return "stopped" if node in sources.past.stopped_seconds else "lost"
    return "down" if running is False else None


def _held(hold: Hold, sources: Sources) -> str:
    """Format a hold, with the commands in its advice written for the operator's shell."""
    return in_full(str(replace(hold, do=advice_for(sources.operator_shell, hold.do))))


def _optional(text: str | None) -> str | None:
    """Make a text safe to show, or return None if it is empty or missing."""
    return shown(text) if text else None
