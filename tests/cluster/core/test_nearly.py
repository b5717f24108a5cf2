"""Observations in which one condition alone keeps a row from holding: without it the table would decide otherwise."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import JoinMode, Marker, NameOwner, Observation, Purpose, Record, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from tests.support.builders.monitor_builder import LEANING, holder, under_way
from tests.support.builders.rule_builder import (
    ALL,
    ALONE,
    AMNESIC,
    BLANK,
    CLAIM_OF_B,
    DATA,
    DOWN,
    FORGOTTEN,
    FOUNDING,
    HALF_JOINED,
    ID,
    JOINING,
    KNOWS_ALL,
    NOW,
    OTHER_ID,
    POLICY,
    READY,
    RENAMED,
    STARTING,
    STOPPING,
    TOGETHER,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    founder,
    joinable,
    joiner,
    member,
    observe,
    operation,
    queue,
    recovering,
    replaced,
    report,
    says,
    serving,
    since,
    stopping,
    stored,
)

MINE = NameOwner("instance of a", 5)
REJOIN, GRANTED = operation(OperationKind.REJOIN), operation(OperationKind.REJOIN, ready=True)
WITHOUT_ME = committed(member(B, {B, C}), member(C, {B, C}), operation=GRANTED)
UP = broker(READY, Purpose.DATA, broker_cluster_id="rabbitmq's own id")
IN_COMPANY = {
    "policy": replace(POLICY, join=JoinMode.RABBITMQCTL),
    "broker": broker(READY, Purpose.JOIN, target=B, cluster_id=ID, since=NOW - 5.0),
    "view": TOGETHER,
    "store": WITHOUT_ME,
}
UNHEARD = {"view": None, "store": committed(operation=operation(OperationKind.DRAIN))}
MEMBERS = {"members": (A, B, C)}
STRANGE = replace(FOUNDING, marker=Marker(OTHER_ID, Stage.FOUNDING, 1, **MEMBERS))  # type: ignore[arg-type]
JOINED = replace(JOINING, marker=Marker(ID, Stage.JOINING, 1, **MEMBERS))  # type: ignore[arg-type]
NOT_KNOWN = {"store": committed(), "peer_views": FORGOTTEN["peer_views"]}
FORGOTTEN_JOIN = {"store": FORGOTTEN["store"], "peer_views": FORGOTTEN["peer_views"]}
RESTORED = stored(says(B, cluster_id=ID, generation=5, generations=((A, 7),)), generations={A: 50, B: 50})
DONE = ("op-1", "op-1/2", "op-1/3")

MEMBER = {
    "114 prepared already": (120, stopping(OperationKind.STOP, stop_prepared=True)),
    "141 settled": (
        640,
        recovering(READY, *DONE, view=TOGETHER, store=committed(operation=recovering(READY).store.operation)),
    ),
    "142 settled": (650, recovering(READY, *DONE, silence=None)),
    "143 busy": (145, recovering(STARTING, busy="recover")),
    "144 stopping": (145, recovering(STOPPING)),
    "146 busy": (610, recovering(STARTING, "op-1", busy="recover")),
    "148 busy": (650, recovering(READY, *DONE[:2], busy="recover")),
    "210 the name is mine": (340, observe(DATA, store=stored(owner=MINE), owner_moves=2)),
    "602 the name is mine": (640, serving(store=committed(owner=MINE))),
    "450 somebody lists it": (
        240,
        observe(AMNESIC, store=committed(operation=operation(OperationKind.REPLACE, ready=True))),
    ),
    "450 nobody to join": (240, replace(replaced(AMNESIC), store=replace(replaced(AMNESIC).store, master=None))),
    "443 somebody lists it": (240, observe(AMNESIC, store=committed(member(B, {B, C, "rabbit@d"}), member(C)))),
    "445 nobody to join": (240, observe(AMNESIC, store=replace(joinable(None), master=None))),
    "445 something in the way": (240, observe(AMNESIC, store=joinable(None, findings=(f"{A} waits for replicas",)))),
    "445 somebody is busy": (447, observe(AMNESIC, store=joinable(OperationKind.REPLACE, C))),
    "268 listed": (340, observe(DATA, store=committed(operation=GRANTED))),
    "268 a join": (450, observe(JOINING, store=WITHOUT_ME)),
    "272 not granted": (274, observe(RENAMED, store=replace(WITHOUT_ME, operation=REJOIN))),
    "280 a join": (495, observe(replace(JOINING, generation=5), store=stored(generations={A: 6}))),
    "310 blank": (420, observe(BLANK, store=None, started_at=NOW - 1.0)),
    "335 a join": (495, observe(replace(JOINED, generation=5), store=RESTORED)),
    "355 blank": (495, observe(BLANK, broker=replace(broker(DOWN), since=NOW - 0.2), store=stored(at=NOW - 4.0))),
    "405 read a moment ago": (495, observe(store_refused=True)),
    "483 the claim is another's": (495, observe(HALF_JOINED, store=stored(says(B), claim=CLAIM_OF_B))),
    "540 committed": (
        560,
        founder(READY, store=stored(says(B), record=Record(ID, 1, A)), view=None, founding=since(None, None)),
    ),
    "545 boots": (610, founder(STARTING, founding=since(None, None))),
    "586 in company": (595, joiner(READY, **IN_COMPANY, act_failed_at=NOW)),
    "587 in company": (595, joiner(READY, **IN_COMPANY)),
    "593 boots": (609, joiner(STARTING, broker=replace(broker(STARTING, Purpose.DATA), since=NOW - 181.0))),
    "606 a founding": (610, observe(STRANGE, broker=broker(STARTING, Purpose.DATA), **NOT_KNOWN)),
    "643 a founding": (690, observe(STRANGE, broker=broker(READY, Purpose.DATA), view=TOGETHER, **NOT_KNOWN)),
    "606 a join": (610, observe(JOINED, broker=broker(STARTING, Purpose.DATA, since=NOW - 5.0), **FORGOTTEN_JOIN)),
    "606 Redis knows it": (
        610,
        observe(KNOWS_ALL, broker=broker(STARTING), store=committed(), peer_views=FORGOTTEN["peer_views"]),
    ),
    "620 marked": (640, serving(broker=UP)),
    "620 unproven": (646, observe(UNMARKED, broker=UP, view=ALONE)),
    "620 no id": (640, observe(UNMARKED, broker=broker(READY), view=TOGETHER, store=committed())),
    "628 unproven": (650, serving(**UNHEARD, operation_read_late_seconds=99.0)),
    "630 unproven": (650, serving(**UNHEARD)),
    "644 a founding": (690, observe(FOUNDING, broker=UP, view=TOGETHER, store=FORGOTTEN["store"])),
    "644 unmarked": (646, observe(UNMARKED, broker=UP, view=ALONE, store=committed())),
}
BEHIND = report(queue(caught_up=frozenset({A, B})))
ELSEWHERE = {"operation": operation(OperationKind.GROW, "", executor=B)}
MONITOR = {
    "755 looked just now": (
        990,
        replace(under_way(OperationKind.JOIN, C, record={"ready": True}), queues=BEHIND, queues_at=NOW),
    ),
    "878 somebody is busy": (990, replace(holder(**ELSEWHERE), queues=report(queue(members=ALL - {C})))),
    "880 somebody is busy": (990, replace(holder(**ELSEWHERE), queues=LEANING)),
}


@pytest.mark.parametrize(("rule", "o"), MEMBER.values(), ids=MEMBER)
def test_a_member_keeps_to_each_condition(rule: int, o: Observation) -> None:
    """The row that is named does not hold: another one decides."""
    assert decide(MEMBER_RULES, o).rule == rule


@pytest.mark.parametrize(("rule", "o"), MONITOR.values(), ids=MONITOR)
def test_the_lease_holder_keeps_to_each_condition(rule: int, o: Observation) -> None:
    """The row that is named does not hold: another one decides."""
    assert decide(MONITOR_RULES, o).rule == rule
