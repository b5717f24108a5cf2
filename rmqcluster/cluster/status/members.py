"""The rows of a status: known members, whose broker runs, and whose membership both sides confirm."""

from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.cluster.core.hosts import host_name, own_address
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Policy, View
from rmqcluster.cluster.core.records import FROZEN, STOPPING, UNRESPONSIVE
from rmqcluster.cluster.core.remarks import Hold
from rmqcluster.cluster.status.format import advice_for, in_full, name, shown
from rmqcluster.cluster.status.model import MemberStatus, Sources


def known_views(sources: Sources) -> dict[str, View]:
    """The newest view of each broker that has one: asked directly, else as announced."""
    announced = sources.store.announcements if sources.store else {}
    views = {node: said.view for node, said in announced.items() if said.view is not None}
    views |= {node: said.view for node, said in sources.reports.items() if said.view is not None}
    return views | dict(sources.views)


def member_names(sources: Sources) -> list[str]:
    """All known members: registered, announced, listed by a broker, or named by a supervisor."""
    names = set(sources.reports) | set(sources.views) | sources.named
    if sources.store is not None:
        names |= sources.store.members | set(sources.store.announcements) | set(sources.store.heartbeats)
    for view in known_views(sources).values():
        names |= view.members
    return sorted(names)


def is_running(node: str, said: Announcement | None, views: Mapping[str, View]) -> bool | None:
    """Does this member's broker run? Its own answer first, then any broker that sees it, then those that miss it.

    If no broker lists it, its supervisor's word counts. That its process lives proves nothing: it may be frozen.
    """
    own = views.get(node)
    if own is not None:
        return node in own.running
    if said is not None and said.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING):
        return False
    others = [view for view in views.values() if node in view.members]
    if any(node in view.running for view in others):
        return True
    if others:
        return False
    return said.answers if said is not None else None


def membership_confirmed(node: str, policy: Policy, views: Mapping[str, View]) -> bool | None:
    """Does this broker list a majority that lists it as well, itself included? None when too few were read.

    The majority is of the expected size or of the listed members, whichever is larger.
    """
    own = views.get(node)
    if own is None:
        return None
    if node not in own.members:
        return False
    needed = max(policy.size, len(own.members)) // 2 + 1
    agree = sum(1 for peer in own.members if peer in views and node in views[peer].members)
    unheard = sum(1 for peer in own.members if peer not in views)
    if agree >= needed:
        return True
    return None if agree + unheard >= needed else False


def describe_members(sources: Sources) -> tuple[MemberStatus, ...]:
    """One row per member, sorted by name."""
    views = known_views(sources)
    return tuple(_describe_member(node, sources, views) for node in member_names(sources))


def _describe_member(node: str, sources: Sources, views: Mapping[str, View]) -> MemberStatus:
    store = sources.store
    said = sources.reports.get(node) or (store.announcements.get(node) if store else None)
    running, tls = is_running(node, said, views), said.tls if said else None
    mutual = False if running is False else membership_confirmed(node, sources.policy, views)
    if running is not False and said is not None and said.mutual is not None and node not in sources.views:
        mutual = said.mutual
    disk = said.disk_health if said else None
    return MemberStatus(
        node=name(node),
        role="master" if store is not None and store.master == node else "member",
        registered=None if store is None else node in store.members,
        heartbeat_age_seconds=_heartbeat_age(node, sources),
        running=running,
        mutual=mutual,
        state=_state(node, said, sources, running),
        version=_optional(said.version if said else None),
        http=_optional(own_address(node, said.http if said else None)),
        management=_optional(own_address(node, (said.management if said else None) or sources.management.get(node))),
        held=_held(said.held, sources) if said and said.held else None,
        held_kind=said.held.kind if said and said.held else None,
        drained=said.drained if said else None,
        tls=_optional(tls.mode if tls else None),
        certificate_days=tls.certificate_days if tls else None,
        ca_days=tls.ca_days if tls else None,
        public_certificate_days=tls.public_certificate_days if tls else None,
        expiring=tls.expiring if tls else None,
        disk_state=_optional(disk.state if disk else None),
        disk_path=_optional(disk.path if disk else None),
        host=_optional(host_name(said.host) if said and said.host else None),
        logins=said.logins if said and not sources.ignores_logins else None,
    )


def _heartbeat_age(node: str, sources: Sources) -> float | None:
    """Seconds since the last heartbeat, from the TTL left on its key; None without a heartbeat."""
    if sources.store is None or node not in sources.store.heartbeats:
        return None
    left = sources.store.heartbeats[node] - sources.store_age_seconds
    return None if left <= 0 else round(max(0.0, sources.policy.ttl_seconds - left), 1)


def _state(node: str, said: Announcement | None, sources: Sources, running: bool | None) -> str | None:
    if said is not None and said.answers is False and said.state not in (FROZEN, STOPPING):
        return UNRESPONSIVE
    if said is not None and said.drained and said.broker is BrokerPhase.READY:
        return "drained"
    if said is not None and said.state:
        return shown(said.state, 60)
    if said is not None and said.broker is not BrokerPhase.READY:
        return said.broker.value
    if running:
        return "running"
    if sources.store is None and running is None:
        return None
    if _heartbeat_age(node, sources) is None:
        return "stopped" if node in sources.past.stopped_seconds else "lost"
    return "down" if running is False else None


def _held(hold: Hold, sources: Sources) -> str:
    return in_full(str(replace(hold, do=advice_for(sources.operator_shell, hold.do))))


def _optional(text: str | None) -> str | None:
    return shown(text) if text else None
