"""States in which a cluster once was called healthy, or something was promised that never came; each with its words."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView
from rmqcluster.cluster.core.records import NO_MAJORITY, Past
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.status.model import Status, Verdict
from tests.support.builders.status_builder import (
    ALL,
    BLANKS,
    BOOTING,
    REPLACE,
    WIPED,
    A,
    B,
    C,
    coordinator,
    said,
    status,
    store,
    view,
    without_c,
)

D, E = "rabbit@d", "rabbit@e"
REDIS = "Redis at redis:6379 "
DOWN: dict[str, Any] = {"broker": BrokerPhase.DOWN, "view": None, "mutual": None, "state": "crashed"}


def on_disk(node: str, **changes: Any) -> Announcement:
    """Its supervisor runs, and its broker does not."""
    return said(node, **{**DOWN, **changes})


def only(known: Mapping[str, Announcement], *members: str, **changes: Any) -> StoreView:
    """Redis where of all these only `members` beat."""
    return store(dict(known), members=frozenset(members), heartbeats=dict.fromkeys(members, 9.0), **changes)


FULL_DISK = "its broker exited 4 times, last: no space left on the volume: /var/lib/rabbitmq"
BLANK_AND_DATA = {A: BLANKS[A], B: BLANKS[B], C: replace(BLANKS[C], disk=DiskKind.DATA, cluster_id="id-1")}
SEEN = {node: replace(one, trouble="cluster 4f1c was seen before: waiting") for node, one in BLANKS.items()}
NEW: dict[str, Any] = {"record": None, "lease": None, "master": None}

# What is seen; verdict; what is among the reasons, under NEXT and under DO. "" is nothing at all.
STATES: dict[str, tuple[Status, Verdict, str, str, str]] = {
    "every queue misses a replica": (
        status(coordinator("7 queues at 2/3 replicas, 0 leaderless")),
        Verdict.DEGRADED,
        "7 queues at 2/3 replicas",
        "missing replicas are grown to each queue's target automatically",
        "",
    ),
    "growth fails again and again": (
        status(store({A: said(A, trouble="grow failed 3 times in a row, last: no majority"), B: said(B), C: said(C)})),
        Verdict.DEGRADED,
        "rabbit@a has trouble: grow failed 3 times in a row, last: no majority",
        "rabbit@a retries",
        "rabbit@a: see its log for the cause, as the cluster knows no fix for this error",
    ),
    "a queue was deleted": (
        status(coordinator("1 queue of the definitions file DELETED: /fog tasks.normal")),
        Verdict.DEGRADED,
        "DELETED: /fog tasks.normal",
        "deleted queues are declared again, empty",
        "",
    ),
    "a queue at its limit refuses publishers": (
        status(coordinator("FULL, publishers are refused: /fog tasks.low_priority DO: start its consumers")),
        Verdict.DEGRADED,
        "FULL, publishers are refused: /fog tasks.low_priority",
        "",
        "start its consumers",
    ),
    "dead letters are told, and are no fault of the cluster": (
        status(coordinator("3 dead letters in /fog dlq DO: see why in /fog dlq")),
        Verdict.HEALTHY,
        "",
        "",
        "see why in /fog dlq",
    ),
    "nobody has inspected the queues": (
        status(store({node: said(node, inspected_seconds=None) for node in ALL})),
        Verdict.DEGRADED,
        "the queues have not been inspected yet",
        "the monitor inspects the queues",
        "",
    ),
    "the queues were inspected too long ago": (
        status(store({node: said(node, inspected_seconds=60) for node in ALL}), store_age_seconds=1.0),
        Verdict.DEGRADED,
        "the queues were last inspected 1m01s ago",
        "the monitor inspects the queues",
        "see the log of rabbit@a",
    ),
    "a broker that RabbitMQ paused does not boot": (
        status(
            only(
                {A: said(A, view(A, B)), B: said(B, view(A, B)), C: said(C, **{**BOOTING, "state": NO_MAJORITY})}, A, B
            )
        ),
        Verdict.DEGRADED,
        "rabbit@c has PAUSED: its broker sees no majority",
        "resumes by itself",
        "check the network between rabbit@c and the others",
    ),
    "a full disk is not powered on": (
        status(only({A: said(A, view(A)), C: on_disk(C, trouble=FULL_DISK)}, A)),
        Verdict.UNAVAILABLE,
        "rabbit@c has trouble: its broker exited 4 times, last: no space left on the volume",
        "the cluster serves within seconds",
        "power on rabbit@b, or fix",
    ),
    "full disks alone are no matter of power": (
        status(only({A: said(A, view(A)), B: on_disk(B, trouble=FULL_DISK), C: on_disk(C, trouble=FULL_DISK)}, A)),
        Verdict.UNAVAILABLE,
        "rabbit@a WAITING for any 1 of: rabbit@b, rabbit@c",
        "the cluster serves within seconds",
        "rabbit@c: free space on its volume, or enlarge it, but delete none of RabbitMQ's files",
    ),
    "a member that joined has no replicas before somebody saw them": (
        status(coordinator(operation=REPLACE, operation_left_seconds=9.0)),
        Verdict.DEGRADED,
        "rabbit@c REPLACING, step 4 of 5",
        "gets its queue replicas back",
        "DON'T restart rabbit@a or rabbit@b",
    ),
    "nobody else serves that must not be restarted": (
        status(only({A: on_disk(A), C: said(C, **WIPED)}, operation=REPLACE, operation_left_seconds=9.0)),
        Verdict.UNAVAILABLE,
        "rabbit@c REPLACING",
        "gets its queue replicas back",
        "start 1 more node",
    ),
    "any two of four suffice": (
        status(only({A: said(A, view(A, members=ALL | {D, E}))}, A)),
        Verdict.UNAVAILABLE,
        "rabbit@a WAITING for any 2 of: rabbit@b, rabbit@c, rabbit@d, rabbit@e",
        "the cluster serves within seconds of 2 missing members returning",
        "power on any 2 of: rabbit@b, rabbit@c, rabbit@d, rabbit@e, or fix the network there",
    ),
    "blank nodes that remember a cleared cluster found nothing": (
        status(only(SEEN, **NEW)),
        Verdict.UNAVAILABLE,
        "rabbit@a has trouble: cluster 4f1c was seen before",
        "running brokers are not touched; rabbit@a retries",
        "if that cluster was cleared on purpose, restart this member, which cannot tell that from an emptied Redis",
    ),
    "nothing is founded beside data": (
        status(only(BLANK_AND_DATA, **NEW)),
        Verdict.UNAVAILABLE,
        "the cluster is not formed yet: 3 of 3 nodes",
        "the record is restored from a majority of the disks",
        "",
    ),
    "a pause withdraws what the monitor would do": (
        status(coordinator("7 queues at 2/3 replicas, 0 leaderless", master=None, paused="until 4")),
        Verdict.DEGRADED,
        "no master is named",
        "no automatic action until the pause expires",
        "rmqcluster resume",
    ),
    "Redis is a read-only replica": (
        status(
            None,
            store_trouble=f"{REDIS}is a read-only replica: READONLY; wait for the failover, or point REDIS_HOST",
            store_fix="wait for the failover, or point REDIS_HOST",
        ),
        Verdict.UNKNOWN,
        "is a read-only replica",
        "when Redis answers",
        "wait for the failover, or point REDIS_HOST",
    ),
    "Redis cannot save": (
        status(
            None,
            store_trouble=f"{REDIS}cannot save to its disk and takes no writes: MISCONF; free its disk",
            store_fix="free its disk",
        ),
        Verdict.UNKNOWN,
        "cannot save to its disk",
        "when Redis answers",
        "free its disk",
    ),
    "stopped on request is no loss": (
        status(without_c(), past=Past(stopped_seconds={C: 65.0})),
        Verdict.DEGRADED,
        "rabbit@c STOPPED 1m05s ago",
        "started again, rabbit@c rejoins by itself",
        "start rabbit@c when it is needed",
    ),
    "PostgreSQL starts": (
        status(store(), tasks=TaskHealth(postgres="starting")),
        Verdict.DEGRADED,
        "postgres: starting",
        "the cluster serves without it",
        "see the log of PostgreSQL, as the cluster does not repair a database",
    ),
}


@pytest.mark.parametrize("state", STATES)
def test_what_is_said_of_a_state_is_true(state: str) -> None:
    """Nothing is called healthy that is not; a known reason reaches DO; what cannot come is not promised."""
    found, verdict, reason, following, do = STATES[state]

    assert found.verdict is verdict, found
    assert any(reason in one for one in found.reasons) if reason else found.reasons == (), found.reasons
    assert any(following in one for one in found.next) if following else not found.next, found.next
    assert any(do in one for one in found.do) if do else not found.do, found.do


@pytest.mark.parametrize("state", STATES)
def test_no_sentence_has_a_hole(state: str) -> None:
    """A list of names that is empty makes no sentence, least of all one of what not to do."""
    found = STATES[state][0]

    assert not [one for one in (*found.reasons, *found.next, *found.do) if "  " in one or " :" in one or " ," in one]


def test_a_disk_that_is_there_is_not_powered_on() -> None:
    """Neither is somebody asked to power on who answers, nor to give up a disk that only is full."""
    assert not any(
        "power on" in one or "recover" in one for one in STATES["full disks alone are no matter of power"][0].do
    )


def test_nobody_founds_who_waits_for_an_older_cluster() -> None:
    """They were asked about a cluster that was cleared since: a founding would be promised and never come."""
    assert not any(
        "founding" in one for one in STATES["blank nodes that remember a cleared cluster found nothing"][0].next
    )


def test_a_pause_promises_no_act_of_the_monitor() -> None:
    """It would name a master and grow replicas, and does neither while it is paused."""
    found = STATES["a pause withdraws what the monitor would do"][0]

    assert not any("monitor" in one or "grow" in one for one in found.next)


@pytest.mark.parametrize("phase", [BrokerPhase.DOWN, BrokerPhase.STARTING])
def test_a_restarted_supervisor_outranks_what_its_predecessor_left_in_redis(phase):
    restarted = said(A, instance="new", broker=phase, view=None, mutual=None)

    shown = status(store(), reports={A: restarted})

    assert (shown.members[0].running, shown.members[0].mutual) == (False, False)
    assert shown.verdict is Verdict.DEGRADED
