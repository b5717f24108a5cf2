"""Observations of the member that holds the monitor's lease, for the tests of the rules."""

from dataclasses import replace
from typing import Any

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Lease, Observation, Purpose, View
from rmqcluster.cluster.core.operations import OperationKind
from tests.support.builders.rule_builder import (
    ALL,
    DATA,
    NOW,
    A,
    B,
    C,
    broker,
    committed,
    member,
    operation,
    queue,
    report,
    serving,
)

MY_LEASE = Lease(A, "instance of a", 1)
WITHOUT_C = View(ALL, frozenset({A, B}))
WIPED_C = {"disk": DiskKind.BLANK, "broker": BrokerPhase.DOWN, "cluster_id": None, "mutual": None, "view": None}
HOSTS = ((A, A), (B, B), (C, C))
LEANING = report(queue("one"), queue("two"), queue("three"))


def holder(view: View = View(ALL, ALL), announced: tuple[Any, ...] = (), **store: Any) -> Observation:  # noqa: B008
    """The holder of the lease with a steady Redis."""
    known = {"lease": MY_LEASE, "master": A, **store}
    return serving(view=view, store=committed(*announced, **known), lease_since=NOW - 100.0)


def under_way(kind: OperationKind, subject: str = "", **changes: Any) -> Observation:
    """The holder while an operation is recorded."""
    store = {"operation": operation(kind, subject, **changes.pop("record", {})), "operation_left_seconds": 90.0}
    return replace(holder(**store), **changes)


def unprovisioned(**changes: Any) -> Observation:
    """The holder, whose broker nobody has provisioned yet."""
    fresh = broker(BrokerPhase.READY, Purpose.DATA, stamp="")
    o = holder(announced=(member(B, wanted="as configured"), member(C, wanted="as configured")))
    return replace(o, **{"broker": fresh, **changes})


def c_silent(**changes: Any) -> Observation:
    """C has no heartbeat; what the brokers say of it is in `view` and in the announcement of b."""
    view = changes.pop("view", WITHOUT_C)
    b = member(B, view=view)
    return holder(view, (b,), **{"heartbeats": {A: 10.0, B: 10.0}, **changes})


def c_wiped(**changes: Any) -> Observation:
    """C announces an empty disk on its own host; its broker is down, and all queues are whole without it."""
    said = changes.pop("said", {})
    b = member(B, view=WITHOUT_C)
    c = member(C, **{**WIPED_C, **said})
    o = holder(WITHOUT_C, (b, c), members=frozenset({A, B}), heartbeats={A: 9.0, B: 9.0})
    found = report(queue(online=frozenset({A, B}), caught_up=frozenset({A, B})), running={A, B})
    assert DATA.marker is not None
    disk = replace(DATA, marker=replace(DATA.marker, hosts=HOSTS))
    return replace(o, **{"disk": disk, "queues": found, **changes})
