"""The screens of `status`, each made by the code itself from the situation that it is about.

Run as a program it renews those that `docs/troubleshooting.md` quotes:
`python -m tests.support.builders.failure_cases`.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from rmqcluster.base.commands import Here, Shell
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.wrapping import wrapped
from rmqcluster.cluster.core.founding_facts import Founding
from rmqcluster.cluster.core.links import FaultKind, LinkFault, LinkFindings
from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Disk,
    DiskKind,
    Lease,
    Marker,
    Observation,
    Policy,
    Record,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind, deadline_seconds
from rmqcluster.cluster.core.queues import single_copies
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.records import NO_MAJORITY, Moved, Past
from rmqcluster.cluster.core.remarks import QueueNote
from rmqcluster.cluster.rules.founding import hold_spoiled
from rmqcluster.cluster.rules.identity import hold_renamed
from rmqcluster.cluster.rules.lost_disks import hold_lost_disk
from rmqcluster.cluster.rules.shared import hold_foreign, hold_forgotten, hold_surplus
from rmqcluster.cluster.status.model import Sources, Status
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from tests.support.builders.remark_builder import as_read

DOCUMENT = Path(__file__).parents[3] / "docs" / "troubleshooting.md"
MANUAL_COLUMNS = 100
FENCE = re.compile(r"(?<=<!-- screen: )([a-z0-9 ,-]+)( -->\n```text\n)(.*?)(?=```)", re.DOTALL)
NOW = 1_769_829_241.0  # 2026-01-31 03:14:01Z
ID = "4f1c9a2e" * 4
OTHER_ID = "77b0d5c3" * 4
M1, M2, M3, M4, M5 = (f"rabbit@rabbitmq{number}" for number in range(1, 6))
ALL = frozenset({M1, M2, M3})
POLICY = Policy()


def queues(online: frozenset[str] = ALL, count: int = 412, classic: str | None = None) -> tuple[QueueNote, ...]:
    """What the lease holder's look at the queues says, with this many quorum queues online on these members."""
    leader = min(online)
    found = [QueueFacts("/fog", f"tasks{n}", QueueKind.QUORUM, True, leader, ALL, online, online) for n in range(count)]
    if classic is not None:
        names = ("audit", "mail", "tmp")
        found += [QueueFacts("/fog", one, QueueKind.CLASSIC, leader=classic) for one in names]
    return in_words(QueueReport(tuple(found), ALL, online), POLICY.replicas)


def said(node: str, running: frozenset[str] = ALL, listed: frozenset[str] = ALL, **changes: Any) -> Announcement:
    """A healthy member's own words."""
    known = Announcement(
        node=node,
        instance=f"i-{node}",
        disk=DiskKind.DATA,
        broker=BrokerPhase.READY,
        cluster_id=ID,
        host=f"manager{node[-1]}",
        version="4.3.6",
        mutual=True,
        view=View(listed, running),
        listed=listed,
        state="member",
        inspected_seconds=10,
        logins=(LoginCheck(LoginOutcome.ACCEPTED),),
        reaches=tuple(sorted(running - {node})),
        operations=frozenset({"restart-vhosts"}),
    )
    return replace(known, **as_read(changes))


def reading(*announced: Announcement, beating: frozenset[str] | None = None, **changes: Any) -> StoreView:
    """Redis with these announcements; all of them beat unless stated otherwise."""
    nodes = frozenset(one.node for one in announced)
    beating = nodes if beating is None else beating
    known = StoreView(
        members=beating,
        master=M1,
        record=Record(ID, 1, M1),
        lease=Lease(M1, f"i-{M1}", 14),
        announcements={one.node: one for one in announced},
        heartbeats=dict.fromkeys(beating, 12.0),
        epoch=14,
    )
    return replace(known, **as_read(changes))


def status(store: StoreView | None, policy: Policy = POLICY, **more: Any) -> Status:
    return summarise(Sources(policy=policy, store=store, store_address="redis:6379", **more))


def under_way(kind: OperationKind, subject: str, by: str, left: float = 100.0) -> dict[str, Any]:
    operation = Operation("o-1", kind, subject, "", by, 14, NOW - 20.0, deadline_seconds(kind, POLICY))
    return {"operation": operation, "operation_left_seconds": left}


def blank(node: str, finding: str, host: str | None = None) -> StoreView:
    """This member came back without its disk; the words are its own rule's."""
    pair = ALL - {node}
    known = {"disk": DiskKind.AMNESIC, "broker": BrokerPhase.DOWN, "mutual": None, "view": None, "state": "waiting"}
    mine = said(node, **known, host=host or f"manager{node[-1]}")
    others = [said(one, pair, hosts=(f"{node} manager{node[-1]}",)) for one in sorted(pair)]
    others[0] = replace(others[0], **as_read({"findings": (f"{node} {finding}",)}))
    store = reading(*others, mine, beating=pair)
    held = hold_lost_disk(replace(observed(node, Disk(False, Marker(ID, Stage.MEMBER, 1)), store), host=mine.host)).held
    return replace(store, announcements={**store.announcements, node: replace(mine, held=held)})


def held_with_data(node: str, rule: Callable[[Observation], Any], cluster_id: str, listed: frozenset[str]) -> StoreView:
    """This member has data and is held by `rule`, in that rule's words."""
    pair = ALL - {node}
    others = [said(one, pair, listed) for one in sorted(pair)]
    mine = said(node, broker=BrokerPhase.DOWN, view=None, mutual=None, cluster_id=None, state="held")
    store = reading(*others, mine, beating=pair)
    held = rule(observed(node, Disk(True, Marker(cluster_id, Stage.MEMBER, 1)), store)).held
    return replace(store, announcements={**store.announcements, node: replace(mine, held=held)})


def stranger(node: str, running: frozenset[str], rule: Callable[[Observation], Any], disk: Disk) -> StoreView:
    """A node that no member lists, held by `rule`."""
    others = [said(one, running) for one in sorted(running)]
    down = {"broker": BrokerPhase.DOWN, "view": None, "mutual": None, "cluster_id": None, "state": "held"}
    mine = said(node, frozenset(), frozenset(), disk=disk.kind, host="manager2", **down)
    store = reading(*others, mine, beating=running)
    held = rule(observed(node, disk, store)).held
    return replace(store, announcements={**store.announcements, node: replace(mine, held=held)})


def observed(node: str, disk: Disk, store: StoreView) -> Observation:
    known = Observation(NOW, POLICY, node, "i", NOW - 60.0, disk, BrokerState(), store)
    return replace(known, host=f"manager{node[-1]}")


def host_lost() -> Status:
    pair = ALL - {M2}
    store = reading(said(M1, pair, notes=queues(pair, classic=M2)), said(M3, pair))
    return status(store, past=Past({M2: 161.0}, moved=Moved(M2, M1, NOW - 161.0, 14)))


def broker_crashed() -> Status:
    pair = ALL - {M2}
    crashed = said(M2, broker=BrokerPhase.STARTING, view=None, mutual=None, state="booting")
    return status(reading(said(M1, pair), said(M3, pair), crashed, beating=pair))


def power_cut_of_all() -> Status:
    booting = {"broker": BrokerPhase.STARTING, "view": None, "mutual": None, "state": "booting"}
    return status(reading(*(said(node, **booting) for node in sorted(ALL)), beating=frozenset(), lease=None))


def two_of_three_lost() -> Status:
    hosts = (f"{M2} manager2", f"{M3} manager3")
    store = reading(said(M1, frozenset({M1}), mutual=None, hosts=hosts), lease=None)
    return status(store, past=Past({M2: 252.0, M3: 161.0}))


def majority_wiped() -> Status:
    wiped = {"disk": DiskKind.AMNESIC, "broker": BrokerPhase.DOWN, "view": None, "mutual": None, "state": "waiting"}
    alone = said(M1, frozenset({M1}), mutual=None)
    return status(reading(alone, said(M2, **wiped), said(M3, **wiped), beating=frozenset({M1}), lease=None))


def redis_down() -> Status:
    return status(
        None,
        store_trouble="connection refused",
        store_lost_seconds=252.0,
        last_contact_seconds=252.0,
        reports={node: said(node) for node in ALL},
        cluster_id=ID,
    )


def redis_flushed() -> Status:
    return status(reading(said(M1), said(M2), said(M3), master=None, record=None, lease=None))


def redis_went_back() -> Status:
    return status(reading(said(M1), said(M2), said(M3), lease=None, went_back_epoch=14))


def no_heartbeat() -> Status:
    return status(reading(said(M1), said(M2)))


def troubled() -> Status:
    """The words are those of `Journal.bug`."""
    kind = "a bug in the supervisor's loop: AssertionError (core/evidence.py:214)"
    return status(reading(said(M1), said(M2, trouble=kind), said(M3)))


def minority() -> Status:
    """The page of a member that is cut off from the others and from Redis."""
    mine = said(M3, frozenset({M3}), mutual=None)
    missed = {M1: 41.0, M2: 41.0}
    silent = {"store_trouble": "timed out", "store_lost_seconds": 38.0, "last_contact_seconds": 38.0}
    return status(None, reports={M3: mine}, past=Past(missed), **silent)


def one_way_cut() -> Status:
    return status(reading(said(M1, frozenset({M1, M2})), said(M2), said(M3)))


def cut_off() -> Status:
    return status(None, reports={M3: said(M3, frozenset({M3}), links=LinkFindings(is_cut_off=True))})


def set_aside() -> Status:
    faults = tuple(
        LinkFault((node, M3), (host, "manager3"), FaultKind.LARGE_PACKETS_LOST)
        for node, host in ((M1, "manager1"), (M2, "manager2"))
    )
    pair = frozenset({M1, M2})
    return status(reading(*(said(node, pair, links=LinkFindings(faults, M3, M3)) for node in sorted(pair))))


def alarm(kind: str) -> Status:
    seen, gib = View(ALL, ALL, (f"{kind} {M3}",)), 2.0**30
    room = {f"disk {M3}": (1.8 * gib, 2.0 * gib), f"memory {M3}": (3.3 * gib, 3.2 * gib)}
    tasks = QueueFacts("/fog", "tasks", QueueKind.CLASSIC, leader=M1, messages=4100000, size_bytes=int(31 * gib))
    notes = in_words(QueueReport((tasks,), ALL, ALL, room=room), alarms=seen.alarms)
    return status(reading(*(said(node, view=seen, notes=notes) for node in sorted(ALL))))


def old_disk(serving: bool) -> Status:
    """M2 came back on an old copy of its volume; the others serve, or one of them waits for a majority."""
    store = blank(M2, "waits for the monitor to inspect its queues")
    if not serving:
        waits = said(M1, frozenset(), broker=BrokerPhase.STARTING, view=None, mutual=None, state="booting")
        store = reading(waits, store.announcements[M2], beating=frozenset(), lease=None, master=None)
    known = {node: replace(one, generations=((M2, 912),)) for node, one in store.announcements.items() if node != M2}
    mine = Disk(True, Marker(ID, Stage.MEMBER, 1), 1, generation=640, went_back=True)
    store = replace(store, announcements={**store.announcements, **known})
    told = hold_lost_disk(observed(M2, mine, store))
    announced = replace(store.announcements[M2], held=told.held, state=told.state)
    return status(replace(store, announcements={**store.announcements, M2: announced}))


def wiped_waiting() -> Status:
    store = blank(M2, "waits for other replicas of /fog tasks1, tasks2 to be present and caught up")
    return status(replace(store, announcements=unheld(store)))


def unheld(store: StoreView) -> Mapping[str, Announcement]:
    return {node: replace(one, held=None) for node, one in store.announcements.items()}


def replacing(step: int) -> Status:
    pair = ALL - {M2}
    operation = under_way(OperationKind.REPLACE, M2, f"monitor {M1}", 220.0)
    if step == 1:
        return status(replace(blank(M2, ""), announcements=unheld(blank(M2, "")), **operation))
    growing = queues(pair, 292)
    return status(reading(said(M1, notes=growing), said(M2), said(M3), **operation))


def draining() -> Status:
    operation = under_way(OperationKind.DRAIN, M2, "ann@manager1")
    return status(reading(said(M1), said(M2), said(M3), **operation))


def drained() -> Status:
    return status(reading(said(M1), said(M2, drained=True, state="drained"), said(M3)))


def stopping() -> Status:
    pair = ALL - {M2}
    going = said(M2, broker=BrokerPhase.STOPPING, view=None, mutual=None, state="stopping")
    return status(reading(said(M1), said(M3), going, beating=pair, **under_way(OperationKind.STOP, M2, M2, 18.0)))


def stopped() -> Status:
    pair = ALL - {M2}
    return status(reading(said(M1, pair), said(M3, pair)), past=Past(stopped_seconds={M2: 65.0}))


def rebalancing() -> Status:
    operation = under_way(OperationKind.REBALANCE, "", f"monitor {M1}")
    return status(reading(said(M1), said(M2), said(M3), **operation))


def single_replicas() -> Status:
    lone = tuple(
        QueueFacts("/fog", name, QueueKind.QUORUM, True, M1, frozenset({M1}), frozenset({M1}), frozenset({M1}), 1)
        for name in ("scratch", "spool")
    )
    report = QueueReport(lone, ALL, ALL)
    holder = said(M1, notes=in_words(report, POLICY.replicas), single_copies=single_copies.count(report))
    return status(reading(holder, said(M2), said(M3)))


def leftovers() -> Status:
    """A worker was taken out of the configuration, and a queue out of the definitions file."""
    notes = in_words(QueueReport((), ALL, ALL, leftovers=("account worker9", "queue /fog tasks.old")))
    return status(reading(said(M1, notes=notes), said(M2), said(M3)))


def full_queue() -> Status:
    """One refuses publishers, another one has been deleted, and some messages were given up."""
    row = QueueFacts("/fog", "tasks.low_priority", QueueKind.QUORUM, True, M1, ALL, ALL, ALL)
    full = replace(row, messages=10001, limit=10000)
    dead = replace(row, name="dlq", messages=12, dead_letters=True)
    report = QueueReport((full, dead), ALL, ALL, absent=("/fog tasks.normal",))
    notes = in_words(report, POLICY.replicas, frozenset({full.label}))
    return status(reading(said(M1, notes=notes), said(M2), said(M3)))


def full_disk() -> Status:
    """The broker of M2 does not boot; the words are those of `rules/announcement.py` and `broker/node/reason.py`."""
    pair = ALL - {M2}
    trouble = "its broker exited 4 times, last: no space left on the volume: /var/lib/rabbitmq/mnesia"
    down = said(M2, broker=BrokerPhase.DOWN, view=None, mutual=None, state="crashed", trouble=trouble, crash_loop=True)
    return status(reading(said(M1, pair), said(M3, pair), down, beating=pair))


def redis_takes_no_writes() -> Status:
    """The words are those of `store/trouble.py`."""
    trouble = "Redis at redis:6379 is a read-only replica: You can't write against a read only replica"
    fix = "wait for the failover, or point REDIS_HOST at the master"
    views = {node: View(ALL, ALL) for node in ALL}
    unheard = {"store_trouble": f"{trouble}; {fix}", "store_fix": fix, "store_lost_seconds": 31.0}
    return status(None, **unheard, views=views, reports={node: said(node) for node in ALL}, cluster_id=ID)


def paused_by_rabbitmq() -> Status:
    pair = ALL - {M3}
    away = said(M3, broker=BrokerPhase.STARTING, view=None, mutual=None, state=NO_MAJORITY)
    return status(reading(said(M1, pair), said(M2, pair), away, beating=pair))


def growing() -> Status:
    four = ALL | {M4}
    members = [said(node, four, four) for node in sorted(four)]
    return status(reading(*members), replace(POLICY, size=5))


def shrinking() -> Status:
    five = ALL | {M4, M5}
    return status(reading(*(said(node, five, five) for node in sorted(five))))


def paused() -> Status:
    return status(
        reading(said(M1), said(M2), said(M3), paused="until 2026-01-31 04:00:00Z by ann@manager1: new switch")
    )


def twin() -> Status:
    pair = ALL - {M2}
    return status(reading(said(M1), said(M3), said(M2, state="twin"), beating=pair))


def founding_spoiled() -> Status:
    """Nothing was ever committed; the first node has given up after its second founding."""
    blank = {"disk": DiskKind.BLANK, "broker": BrokerPhase.DOWN, "view": None, "mutual": None, "cluster_id": None}
    nodes = [said(node, frozenset(), frozenset(), state="waiting", **blank) for node in sorted(ALL)]
    store = reading(*nodes, beating=frozenset(), record=None, lease=None, master=None, epoch=2)
    seen = replace(
        observed(M1, Disk(False), store), founding=Founding(spoiled=((ID, "account eve"), (OTHER_ID, "account eve")))
    )
    mine = replace(nodes[0], held=hold_spoiled(seen).held, state="held")
    return status(replace(store, announcements={**store.announcements, M1: mine}))


def start_failed() -> Status:
    pair, cause = ALL - {M2}, "broker configuration: there is no setting named heartbaet"
    return status(reading(said(M1, pair), said(M3, pair)), past=Past(failed={M2: (4.0, cause)}))


CASES: dict[str, Callable[[], Status]] = {
    "start failed": start_failed,
    "host lost": host_lost,
    "broker crashed": broker_crashed,
    "power cut of all": power_cut_of_all,
    "majority lost": two_of_three_lost,
    "majority wiped": majority_wiped,
    "redis down": redis_down,
    "redis takes no writes": redis_takes_no_writes,
    "redis flushed": redis_flushed,
    "redis went back": redis_went_back,
    "no heartbeat": no_heartbeat,
    "supervisor in trouble": troubled,
    "minority": minority,
    "minority, paused": paused_by_rabbitmq,
    "one-way cut": one_way_cut,
    "cut off": cut_off,
    "set aside": set_aside,
    "disk full": full_disk,
    "queue full": full_queue,
    "disk alarm": lambda: alarm("disk"),
    "memory alarm": lambda: alarm("memory"),
    "blank disk": wiped_waiting,
    "replacing, begun": lambda: replacing(1),
    "replacing, replicas": lambda: replacing(4),
    "blank disk, other host": lambda: status(
        blank(M2, "its disk was last on manager2 and may return; this is manager3", "manager3")
    ),
    "blank disk, sole copies": lambda: status(
        blank(M2, "the empty directory may be a missing mount, and only its old disk holds /fog audit, /fog mail")
    ),
    "old disk, replaced": lambda: old_disk(True),
    "old disk, held": lambda: old_disk(False),
    "forgotten": lambda: status(held_with_data(M2, hold_forgotten, ID, ALL - {M2})),
    "foreign volume": lambda: status(held_with_data(M2, hold_foreign, OTHER_ID, ALL)),
    "another name": lambda: status(
        stranger("rabbit@4e1b22d07c5f", ALL - {M2}, hold_renamed, Disk(False, others=(M2,)))
    ),
    "one too many": lambda: status(stranger(M4, ALL, hold_surplus, Disk(False))),
    "founding ended": founding_spoiled,
    "twin": twin,
    "draining": draining,
    "drained": drained,
    "stopping": stopping,
    "stopped": stopped,
    "rebalance": rebalancing,
    "single replicas": single_replicas,
    "leftovers": leftovers,
    "growing": growing,
    "shrinking": shrinking,
    "paused": paused,
}


def screen(case: str) -> str:
    """What `rmqcluster status` prints above its table, for a stack on Swarm."""
    with patch.object(Here, "shell", Shell(hosting=Hosting.SWARM, project="fog")):
        return wrapped(status_text(CASES[case](), NOW), MANUAL_COLUMNS) + "\n"


def quoted(document: str) -> list[tuple[str, str]]:
    """Case and text of every screen that the document quotes."""
    return [(found[1], found[3]) for found in FENCE.finditer(document)]


def filled(document: str) -> str:
    return FENCE.sub(lambda found: f"{found[1]}{found[2]}{screen(found[1])}", document)


if __name__ == "__main__":
    DOCUMENT.write_text(filled(DOCUMENT.read_text()))
