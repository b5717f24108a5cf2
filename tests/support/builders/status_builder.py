"""Readings of Redis for the tests of the status: three healthy members, with one thing changed at a time."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Lease, Policy, Record, StoreView, View
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.versions import series_name
from rmqcluster.cluster.status.model import Sources, Status
from rmqcluster.cluster.status.summary import summarise
from tests.support.builders.remark_builder import as_read

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
ALL = frozenset({A, B, C})


def view(*running: str, members: frozenset[str] = ALL, alarms: tuple[str, ...] = ()) -> View:
    return View(members, frozenset(running), alarms)


def said(node: str, seen: View | None = None, **changes: Any) -> Announcement:
    """A healthy member's own words. Unless told otherwise, its settings accept what its RabbitMQ lacks."""
    known = Announcement(
        node=node,
        instance=f"i-{node}",
        disk=DiskKind.DATA,
        broker=BrokerPhase.READY,
        cluster_id="id-1",
        version="3.10.8",
        mutual=True,
        view=seen or view(*ALL),
        management=f"{node[-1]}:15672",
        http=f"{node[-1]}:15680",
        state="running",
        inspected_seconds=10,
        operations=frozenset({"restart-vhosts"}),
        logins=(LoginCheck(LoginOutcome.ACCEPTED),),
        reaches=tuple(sorted((seen.members if seen else ALL) - {node})),
    )
    accepted = series_name(changes.get("version", known.version)) or None
    return replace(known, **as_read({"accepted_rabbitmq": accepted, **changes}))


def store(announcements: Mapping[str, Announcement] | None = None, **changes: Any) -> StoreView:
    known = announcements if announcements is not None else {node: said(node) for node in ALL}
    healthy = StoreView(
        members=frozenset(known),
        master=A,
        record=Record("id-1", 1, A),
        lease=Lease(A, f"i-{A}", 14),
        announcements=known,
        heartbeats=dict.fromkeys(known, 12.0),
        epoch=14,
    )
    return replace(healthy, **changes)


def status(reading: StoreView | None, **more: Any) -> Status:
    return summarise(
        Sources(policy=Policy(heartbeat_seconds=5, ttl_seconds=15), store=reading, store_address="redis:6379", **more)
    )


def without_c(**changes: Any) -> StoreView:
    """C's host is lost: no heartbeat, no announcement, A and B do not see it."""
    return store({node: said(node, view(A, B)) for node in (A, B)}, **changes)


BLANK = {"disk": DiskKind.BLANK, "broker": BrokerPhase.DOWN, "view": None, "mutual": None, "cluster_id": None}
BLANKS = {node: replace(said(node), **BLANK, state="waiting") for node in ALL}
REBALANCE = Operation("o-1", OperationKind.REBALANCE, "", "", "monitor rabbit@a", 14, 1_700_000_000.0, 120.0)
REPLACE = replace(REBALANCE, kind=OperationKind.REPLACE, subject=C)
HARMLESS_NOTE = "2 dead letters in / audit"
BOOTING: dict[str, Any] = {
    "broker": BrokerPhase.STARTING,
    "view": None,
    "mutual": None,
    "listed": ALL,
    "state": "booting",
}
WIPED: dict[str, Any] = {
    "disk": DiskKind.AMNESIC,
    "broker": BrokerPhase.DOWN,
    "view": None,
    "mutual": None,
    "state": "waiting",
    "host": "manager3",
}


def coordinator(*notes: str, whole: frozenset[str] = frozenset(), **changes: Any) -> StoreView:
    """A healthy cluster whose lease holder looked at the queues, and saw all replicas with the runs in `whole`."""
    known = {A: said(A, notes=notes, whole=whole), B: said(B), C: said(C)}
    return store(known, lease=Lease(A, f"i-{A}", 14), **changes)


def wiped(*notes: str, finding: str = "", seen: View | None = None, **of_c: Any) -> StoreView:
    """C is there without its data; A holds the lease."""
    seen = seen or view(A, B)
    known = {
        A: said(A, seen, notes=notes, findings=(finding,) if finding else ()),
        B: said(B, seen),
        C: said(C, **{**WIPED, **of_c}),
    }
    pair = frozenset({A, B})
    return store(known, lease=Lease(A, f"i-{A}", 14), members=pair, heartbeats=dict.fromkeys(pair, 12.0))
