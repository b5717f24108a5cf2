"""Decides what may be claimed about clients. The headlines, the page, `health` and a rollout all say only that. Pure.

A claim needs positive evidence: a login has succeeded on the member, and the other running members have acknowledged a
large packet from it. Each supervisor withdraws its evidence when that gets old. Missing evidence is no fault, so it
changes no verdict.
"""

from rmqcluster.cluster.core.logins import accepts_logins, admits_all_clients
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status import logins
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import Claims, MemberStatus
from rmqcluster.cluster.status.operations import uninspected
from rmqcluster.cluster.status.picture import Picture


def claims_of(picture: Picture) -> Claims:
    """Return which members are known to serve clients, and which evidence the other open members lack."""
    locked = logins.locked(picture)
    members = [
        member for member in _running(picture) if member.serves and member.takes_clients and member not in locked
    ]
    without_login = tuple(member.node for member in members if not _accepts_logins(picture, member))
    without_links = tuple(member.node for member in members if not _reaches_all_peers(picture, member))
    serving = tuple(member.node for member in members if member.node not in (*without_login, *without_links))
    # Only a broker's view shows that there is no alarm.
    has_no_alarm = bool(known_views(picture.sources)) and not picture.alarms
    has_bad_listener = any(
        accepts_logins(member.logins) and not admits_all_clients(member.logins) for member in members
    )
    can_connect = bool(serving) and not has_bad_listener and not picture.closed_phase
    can_consume = can_connect and _were_vhosts_seen_to_serve(picture)
    return Claims(
        serving=serving,
        unconfirmed_logins=without_login,
        unconfirmed_links=without_links,
        is_unaffected=can_connect and has_no_alarm and len(serving) >= picture.total,
        can_consume=can_consume,
        can_publish=can_consume and has_no_alarm,
    )


def _running(picture: Picture) -> list[MemberStatus]:
    """Return the members that may be running, without one that a majority misses while it claims to see them.

    That claim is the last word of a member that has just died, which stays in Redis until it expires.
    """
    members = (member for member in picture.members if member.serves or member.running is None)
    return [member for member in members if len(_contradicting(picture, member.node)) < picture.needed]


def _contradicting(picture: Picture, node: str) -> list[str]:
    """Return the members that `node` claims to see, but whose brokers miss it."""
    views = known_views(picture.sources)
    seen = views[node].running if node in views else frozenset()
    return [peer for peer in seen if peer in views and node in views[peer].members - views[peer].running]


def _accepts_logins(picture: Picture, member: MemberStatus) -> bool:
    """Tell whether the member's last login check has succeeded, and its broker has not fallen silent since."""
    if picture.said(member.node) is not None:
        return accepts_logins(member.logins) and member.node not in picture.unresponsive
    report = picture.sources.link_reports.get(member.node)
    return report is not None and report.accepts_logins and report.sees is not None


def _reaches_all_peers(picture: Picture, member: MemberStatus) -> bool:
    """Tell whether large packets get from this member to all others that may be running, and a majority runs."""
    if picture.is_hampered or picture.serving < picture.needed or _contradicting(picture, member.node):
        return False
    witness = picture.said(member.node) or picture.sources.link_reports.get(member.node)
    reached = witness.reaches if witness is not None else None
    peers = {peer.node for peer in _running(picture)} - {member.node}
    view = known_views(picture.sources).get(member.node)
    # The peer's kernel answers a probe, so that does not outweigh a broker which misses the peer.
    return peers.issubset(reached or ()) and (view is None or peers <= view.running)


def _were_vhosts_seen_to_serve(picture: Picture) -> bool:
    """Tell whether a recent inspection has shown that no running member refuses clients, as for a stopped vhost."""
    if picture.coordinator is None or any(uninspected(picture)):
        return False
    return not any(note.kind is NoteKind.REFUSING for note in picture.coordinator.notes)
