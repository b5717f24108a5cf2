"""Situations of a cluster, each with the status that it must have."""

from dataclasses import replace

from rmqcluster.cluster.core.model import BrokerPhase, Claim, Policy, StoreView
from rmqcluster.cluster.core.records import Past
from rmqcluster.cluster.status.model import Sources, Status, Verdict
from rmqcluster.cluster.status.summary import summarise
from tests.support.builders.status_builder import (
    ALL,
    BLANKS,
    BOOTING,
    HARMLESS_NOTE,
    REBALANCE,
    WIPED,
    A,
    B,
    C,
    coordinator,
    said,
    status,
    store,
    view,
    wiped,
    without_c,
)

ONLY_A = store({A: said(A, view(A))}, members=frozenset({A}))
SPLIT = store({A: said(A, view(A, B)), B: said(B, view(A, B)), C: said(C, view(B, C))})
HELD = "rabbit@c is forgotten by the cluster DO: rmqcluster rejoin c"
SITUATIONS: dict[str, tuple[Status, Verdict, str, str, str]] = {
    "all is well": (status(store()), Verdict.HEALTHY, "", "", ""),
    "configured differently": (
        status(store({A: said(A, wanted="x"), B: said(B, wanted="x"), C: said(C, wanted="y")})),
        Verdict.DEGRADED,
        "the members are configured with different accounts",
        "provisioning continues when all live members are configured alike",
        "give all members the same MQ_* settings",
    ),
    "host lost": (
        status(without_c(), past=Past(lost_seconds={C: 161.0})),
        Verdict.DEGRADED,
        "rabbit@c LOST 2m41s: no heartbeat, 2 of 2 peers do not see it",
        "rabbit@c is not removed automatically: it keeps its place until it returns with its disk",
        (
            "(1) start the host or container of rabbit@c "
            "(2) if it runs or keeps exiting, check its network and read its log: rmqcluster logs rabbit@c "
            "(3) if its disk is gone for good, start rabbit@c with an empty one. If status then shows it as HELD: "
            "rmqcluster replace rabbit@c "
            "(4) if it is never to return, remove it from the cluster: rmqcluster forget rabbit@c"
        ),
    ),
    "heartbeat gone, label not moved yet": (
        status(without_c(members=ALL)),
        Verdict.DEGRADED,
        "rabbit@c LOST: no heartbeat",
        "keeps its place",
        "start the host",
    ),
    "broker runs without its supervisor": (
        status(store({node: said(node) for node in (A, B)})),
        Verdict.DEGRADED,
        "rabbit@c has no heartbeat, but its broker runs: its supervisor hangs or cannot reach Redis",
        "stays a member, and is registered in Redis again",
        "check the supervisor of rabbit@c",
    ),
    "disk alarm": (
        status(store({node: said(node, view(*ALL, alarms=("disk rabbit@c",))) for node in ALL})),
        Verdict.DEGRADED,
        "disk alarm on rabbit@c",
        "no restart, failover or rebalance while the alarm lasts",
        "start the consumers",
    ),
    "Redis gone, brokers asked directly": (
        status(None, store_trouble="connection refused", views={node: view(*ALL) for node in ALL}),
        Verdict.DEGRADED,
        "Redis at redis:6379: connection refused",
        "when Redis answers, all members register again",
        "bring Redis back",
    ),
    "Redis gone, nobody answers": (
        status(None, store_trouble="connection refused"),
        Verdict.UNKNOWN,
        "Redis at redis:6379: connection refused",
        "when Redis answers",
        "bring Redis back",
    ),
    "majority lost": (
        status(ONLY_A),
        Verdict.UNAVAILABLE,
        "rabbit@a WAITING for any 1 of: rabbit@b, rabbit@c",
        "the cluster serves within seconds of one missing member returning",
        (
            "(1) power on rabbit@b OR rabbit@c, or fix the network there "
            "(2) only if the disks of rabbit@b, rabbit@c are all gone for good: "
            "rmqcluster recover --from rabbit@a"
        ),
    ),
    "registered names, no supervisor anywhere": (
        status(store({}, members=ALL)),
        Verdict.UNKNOWN,
        "rabbit@a LOST",
        "keeps its place",
        "start the host",
    ),
    "member held": (
        status(
            store({A: said(A), B: said(B), C: said(C, held=HELD, mutual=False, broker=BrokerPhase.DOWN, view=None)})
        ),
        Verdict.DEGRADED,
        "rabbit@c HELD: rabbit@c is forgotten by the cluster",
        "stays held (out of service) until an operator decides",
        "rabbit@c: rmqcluster rejoin c",
    ),
    "empty Redis, nobody there": (
        status(StoreView()),
        Verdict.UNAVAILABLE,
        "the cluster is not formed yet: 0 of 3 nodes",
        "the cluster is founded when 2 nodes",
        "start at least 2 more nodes",
    ),
    "two blank nodes, one founds": (
        status(StoreView(announcements={A: BLANKS[A], B: BLANKS[B]}, claim=Claim("id-1", A, "i", 1))),
        Verdict.UNAVAILABLE,
        "the cluster is not formed yet: 2 of 3 nodes",
        "rabbit@a is founding",
        "",
    ),
    "joining": (
        status(
            store(
                {A: said(A), B: said(B), C: replace(BLANKS[C], state="joining", broker=BrokerPhase.STARTING)},
                members=frozenset({A, B}),
                heartbeats={A: 9.0, B: 9.0},
            )
        ),
        Verdict.DEGRADED,
        "rabbit@c is not ready yet: joining the cluster",
        "is ready as soon as a majority of the brokers confirms its membership",
        "",
    ),
    "beats, but stands alone": (
        status(store({A: said(A), B: said(B), C: said(C, view(C, members=frozenset({C})), mutual=False)})),
        Verdict.DEGRADED,
        "rabbit@c has a heartbeat, but its membership is not confirmed",
        "is confirmed when it and a majority of the members list each other",
        "",
    ),
    "one-way cut": (
        status(SPLIT),
        Verdict.DEGRADED,
        "rabbit@a does not see rabbit@c, which runs",
        "the brokers reconnect",
        "check the network between rabbit@a and rabbit@c",
    ),
    "foreign id": (
        status(store({A: said(A), B: said(B), C: said(C, cluster_id="id-2")})),
        Verdict.DEGRADED,
        "rabbit@c carries cluster id id-2, Redis says id-1",
        "majority of the disks",
        "",
    ),
    "cookies differ": (
        status(replace(store({A: said(A), B: said(B)}), strangers=frozenset({C}))),
        Verdict.DEGRADED,
        "rabbit@c: another Erlang cookie, or an older rmqcluster",
        "cannot join",
        "same RABBITMQ_ERLANG_COOKIE",
    ),
    "no master": (status(store(master=None)), Verdict.DEGRADED, "no master is named", "the monitor names", ""),
    "dead master": (
        status(without_c(master=C)),
        Verdict.DEGRADED,
        "the master rabbit@c is not a live member",
        "the monitor names another member as master",
        "start the host",
    ),
    "paused": (
        status(store(paused="upgrade, until 03:40:00Z")),
        Verdict.DEGRADED,
        "PAUSED: upgrade, until 03:40:00Z",
        "no automatic act",
        "rmqcluster resume",
    ),
    "record lost": (
        status(store(record=None)),
        Verdict.DEGRADED,
        "the cluster record is missing in Redis",
        "restored from a majority of the disks",
        "",
    ),
    "drained": (
        status(store({A: said(A), B: said(B), C: said(C, drained=True)})),
        Verdict.DEGRADED,
        "rabbit@c DRAINED: in maintenance",
        "stays drained until it is revived or restarted",
        "rmqcluster revive rabbit@c",
    ),
    "stopping": (
        status(
            store(
                {A: said(A), B: said(B), C: said(C, state="stopping", broker=BrokerPhase.STOPPING)},
                members=frozenset({A, B}),
                heartbeats={A: 9.0, B: 9.0},
            )
        ),
        Verdict.DEGRADED,
        "rabbit@c is STOPPING on request",
        "rejoins by itself with its disk",
        "",
    ),
    "stopped on request": (
        status(without_c(), past=Past(stopped_seconds={C: 65.0})),
        Verdict.DEGRADED,
        "rabbit@c STOPPED 1m05s ago on request",
        "started again, rabbit@c rejoins by itself",
        "start rabbit@c when it is needed",
    ),
    "one name, two instances": (
        status(
            store({A: said(A), B: said(B), C: said(C, state="twin")}, heartbeats={A: 9.0, B: 9.0}),
        ),
        Verdict.DEGRADED,
        "rabbit@c is not registered: another instance sends heartbeats under its name",
        "only the first instance is counted as the member",
        "stop one of the two instances of rabbit@c",
    ),
    "rebalance under way": (
        status(store(operation=REBALANCE, operation_left_seconds=118.0)),
        Verdict.HEALTHY,
        "",
        "the rebalance operation ends by itself",
        "",
    ),
    "a harmless note": (status(coordinator(HARMLESS_NOTE)), Verdict.HEALTHY, "", "", ""),
    "replicas missing": (
        status(coordinator("412 queues at 2/3 replicas, 0 leaderless")),
        Verdict.DEGRADED,
        "412 queues at 2/3 replicas",
        "missing replicas are grown to each queue's target automatically",
        "",
    ),
    "blank disk, to be replaced": (
        status(wiped(finding="rabbit@c waits for other replicas of / tasks to be present and caught up")),
        Verdict.DEGRADED,
        "rabbit@c BLANK DISK under a known name (host manager3); client ports CLOSED: waits for other replicas",
        "rabbit@c is replaced automatically as soon as",
        "DON'T restart the other members",
    ),
    "majority of the disks gone": (
        status(
            store(
                {A: said(A, view(A)), B: said(B, **WIPED), C: said(C, **WIPED)},
                members=frozenset({A}),
                heartbeats={A: 9.0},
            )
        ),
        Verdict.UNAVAILABLE,
        "2 of 3 disks are gone (rabbit@b, rabbit@c): a majority of the disks is lost",
        "the remaining disks are kept as they are",
        (
            "(1) mount the original disks of rabbit@b, rabbit@c "
            "(2) only if the disks of rabbit@b, rabbit@c are all gone for good: rmqcluster recover --from rabbit@a"
        ),
    ),
    "all boot after a power cut": (
        status(store({node: said(node, **BOOTING) for node in ALL}, heartbeats={}, members=frozenset())),
        Verdict.UNAVAILABLE,
        "rabbit@a, rabbit@b, rabbit@c are not ready yet: the broker is booting",
        "each of rabbit@a, rabbit@b, rabbit@c is ready as soon as a majority of the brokers confirms its membership",
        "",
    ),
    "fewer than expected": (
        summarise(Sources(policy=Policy(size=5), store=store())),
        Verdict.DEGRADED,
        "3 of 5 members are ready, and only 3 are known",
        "a node with a blank disk joins by itself",
        "(1) start 2 more nodes (2) or set RMQCLUSTER_SIZE=3",
    ),
    "more than expected": (
        summarise(Sources(policy=Policy(size=1), store=store())),
        Verdict.DEGRADED,
        "3 members are known, RMQCLUSTER_SIZE is 1",
        "",
        "(1) to keep them all, set RMQCLUSTER_SIZE=3 on every node (2) to shrink: rmqcluster retire NODE",
    ),
}
