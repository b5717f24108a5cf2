"""`finalize` on real brokers."""

import json
import subprocess
import sys

import pytest

from rmqcluster.cluster.core.versions import upgrade_refusals
from tests.support.clusters.cluster import PERSISTENT, await_ready, drain
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.traffic import counted, goes_on

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def plan(cluster):
    return json.loads(cluster.ask(1, "finalize", "--plan", "--json"))


def refusals(target, found):
    sets = (frozenset(found[name]) for name in ("enabled", "pending", "deprecated"))
    return " ".join(one.why for one in upgrade_refusals(target, found["versions"], *sets))


def await_safety(cluster):
    cluster.await_members(seconds=3 * PATIENCE_SECONDS)
    wait_until(lambda: (cluster.status(1) or {}).get("lacking") == "", 3 * PATIENCE_SECONDS, "a member may be stopped")


def upgrade(cluster, number, series):
    cluster.terminate(number)
    cluster.exit_code(number)
    cluster.use_series(series, number)
    cluster.start(number)
    await_safety(cluster)


def kill_during_the_migration(cluster):
    argv = [sys.executable, "-m", "rmqcluster", "finalize", "--yes"]
    with subprocess.Popen(argv, env=cluster.environment(1), stderr=subprocess.PIPE, text=True) as command:
        said = next((line for line in command.stderr if "enable khepri_db" in line), None)
        try:
            assert said
            wait_until(
                lambda: cluster.logged(1, "`khepri_db`: syncing cluster membership"),
                PATIENCE_SECONDS,
                "the migration begins",
            )
        finally:
            command.kill()


def test_an_upgraded_cluster_migrates_to_khepri_and_loses_nothing(make_cluster):
    cluster = make_cluster(3, series="4.1")
    cluster.form()
    assert plan(cluster)["pending"] == []
    upgrade(cluster, 3, "4.2")
    mixed = cluster.cli(3, "finalize", "--yes")
    assert (mixed.returncode, "versions differ" in mixed.stderr) == (1, True)
    assert refusals("4.2.5", plan(cluster)) == ""
    upgrade(cluster, 2, "4.2")
    upgrade(cluster, 1, "4.2")
    assert plan(cluster)["pending"] == ["rabbitmq_4.2.0", "khepri_db"]
    assert "requires Khepri" in refusals("4.3.6", plan(cluster))
    assert "rmqcluster finalize" in cluster.cli(1, "status").stdout

    brokers = cluster.broker_pids()
    with counted(cluster.servers()) as ledger:
        cluster.ask(1, "finalize", "--yes", "--keep-mnesia")
        assert plan(cluster)["pending"] == ["khepri_db"]
        await_safety(cluster)
        kill_during_the_migration(cluster)
        cluster.ask(2, "finalize", "--yes")
        assert cluster.broker_pids() == brokers
        assert "nothing to do" in cluster.ask(3, "finalize")
        assert refusals("4.3.6", plan(cluster)) == ""
        wait_until(lambda: "not enabled yet" not in cluster.cli(1, "status").stdout, PATIENCE_SECONDS, "none pends")
        cluster.kill(2)
        goes_on(ledger)
        cluster.start(2)
        await_safety(cluster)

    assert "true" in cluster.ctl(2, "eval", "rabbit_khepri:is_enabled().")
    cluster.assert_one()


def test_classic_mirroring_is_reported_and_the_experimental_khepri_is_left_alone(make_cluster):
    cluster = make_cluster(1, series="3.13")
    cluster.form()
    assert plan(cluster)["deprecated"] == []
    cluster.ctl(1, "set_policy", "-p", "/fog", "mirrored", "^mirrored", '{"ha-mode": "all"}')
    found = plan(cluster)

    assert found["deprecated"] == ["classic_queue_mirroring"]
    assert "classic_queue_mirroring" in refusals("4.2.5", found)
    assert "nothing to do" in cluster.ask(1, "finalize", "--yes")
    assert "khepri_db" not in plan(cluster)["enabled"]


def replicas_of(cluster, queue):
    """The numbers of the members that have a replica of this queue, and that of its leader."""
    row = cluster.api(1, f"/api/queues/%2Ffog/{queue}?disable_stats=true")[1]
    numbers = {cluster.name(number): number for number in cluster.numbers}
    return {numbers[node] for node in row["members"]}, numbers[row["leader"]]


def change_replica(cluster, command, queue, number, *, through):
    cluster.ctl(through, command, "-p", "/fog", queue, cluster.name(number), tool="rabbitmq-queues")


def upgrade_and_leave_two_queues_behind(cluster):
    """`behind` ends with two replicas, and `lonely` with one. Returns the member that was upgraded last."""
    with cluster.channel(1) as channel:
        for queue, size in (("behind", 2), ("lonely", 1)):
            arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": size}
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.basic_publish("", queue, b"before", PERSISTENT, mandatory=True)
    first, second = sorted(replicas_of(cluster, "behind")[0])
    [last] = set(cluster.numbers) - {first, second}
    for queue in ("behind", "lonely"):
        for number in set(cluster.numbers) - replicas_of(cluster, queue)[0]:
            change_replica(cluster, "add_member", queue, number, through=first)
    upgrade(cluster, first, "4.2")
    upgrade(cluster, second, "4.2")
    cluster.ask(first, "pause")  # A rebalance would elect another leader.
    # Ra waits for the version of the last replica, and does not look again when that replica is removed.
    cluster.terminate(last)
    cluster.exit_code(last)
    for queue in ("behind", "lonely"):
        change_replica(cluster, "delete_member", queue, last, through=first)
    cluster.use_series("4.2", last)
    cluster.start(last)
    cluster.await_members(seconds=3 * PATIENCE_SECONDS)
    replicas, leader = replicas_of(cluster, "lonely")
    [follower] = replicas - {leader}
    change_replica(cluster, "delete_member", "lonely", follower, through=leader)
    return last


def test_a_queue_with_the_machine_of_3_13_is_upgraded_before_the_flag_of_4_0(make_cluster):
    cluster = make_cluster(3, series="3.13")
    cluster.form()
    last = upgrade_and_leave_two_queues_behind(cluster)
    versions = {row["name"]: row["version"] for row in plan(cluster)["old_machines"]}
    assert versions.items() >= {("behind", 3), ("lonely", 3)}  # others may still wait for the last member's answer

    refused = cluster.asked(1, "finalize", "--yes", "--keep-mnesia")
    assert (refused.returncode, "yet: /fog lonely (version 3). " in refused.stderr) == (1, True), refused.stderr
    assert "rabbitmq_4.0.0" in plan(cluster)["pending"]
    _, home = replicas_of(cluster, "lonely")
    cluster.ask(1, "resume")
    upgrade(cluster, home, "4.2")  # what the advised `restart` does to each member
    cluster.ask(1, "finalize", "--yes", "--keep-mnesia")

    for number in cluster.numbers:
        with cluster.channel(number) as channel:
            channel.basic_publish("", "behind", b"after", PERSISTENT, mandatory=True)
    with cluster.channel(last) as channel:
        assert next(channel.consume("behind", inactivity_timeout=PATIENCE_SECONDS))[2] == b"before"
    with cluster.channel(home) as channel:
        assert drain(channel, "lonely") == [b"before"]
        await_ready(channel, "behind", 4)
        # A message that was returned goes to the back of a queue with a delivery limit.
        assert drain(channel, "behind") == [b"after", b"after", b"after", b"before"]
