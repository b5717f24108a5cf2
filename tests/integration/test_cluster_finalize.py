"""`finalize` on real brokers."""

import json
import subprocess
import sys

import pytest

from rmqcluster.cluster.core.versions import upgrade_refusals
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
