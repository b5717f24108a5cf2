"""Observations with link reports: three members a, b and c on Khepri, whose links are sound unless stated."""

from dataclasses import replace

from rmqcluster.cluster.core.links import FaultKind, Link, LinkReport, LinkView, Needs
from rmqcluster.cluster.core.versions import KHEPRI
from tests.support.builders.rule_builder import ALL, KNOWS_ALL, NOW, A, B, C, serving

ON_KHEPRI = replace(KNOWS_ALL, flags=frozenset({KHEPRI}))
PORT = 25672
BOTH_LINKS_OF_A = ({A, B}, {A, C})


def reports(*bad_links, kind=FaultKind.LARGE_PACKETS_LOST, loss_percent=0, members=ALL, **changes):
    """Return the reports of all members. Keywords such as `a={"is_up": False}` change one, and `a=None` drops it."""

    def link(node, peer):
        if {node, peer} in bad_links:
            return Link(peer, PORT, kind, is_sound=False, loss_percent=loss_percent)
        return Link(peer, PORT)

    def report(node):
        links = tuple(link(node, peer) for peer in sorted(members - {node}))
        sound = LinkReport(node, f"instance of {node}", f"host-{node[-1]}", PORT, links, is_up=True, sees=members)
        sound = replace(sound, has_redis=True, is_paused=False, may_set_aside=True, needs=Needs())
        return replace(sound, **changes.get(node[-1], {}))

    heard = {node: report(node) for node in members if changes.get(node[-1], {}) is not None}
    return LinkView(heard, dict.fromkeys(heard, NOW - 0.5), yields_since=NOW - 1.0, stalled_at=NOW - 1.0)


def with_links(links, **changes):
    """Return what the serving member a sees. Any fault of its own has lasted for 20 s."""
    known = {"disk": ON_KHEPRI, "links": links, "faulty_since": NOW - 20.0, "faulty_at": NOW, "host": "host-a"}
    return serving(**{**known, **changes})
