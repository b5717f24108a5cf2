"""A real Redis that answers and cannot be used: its setting is named in errors, by `doctor` and by `check`."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from rmqcluster.cluster.core.actions import TakeLease
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import ExitCode, StoreRefused
from rmqcluster.operate import doctor_checks
from rmqcluster.operate.doctor_checks import Finding, Level
from tests.cluster.store.store_bench import settings_for
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import RedisServer, free_port, redis_server

pytestmark = pytest.mark.redis
SLOTS = 16384


@contextmanager
def in_cluster_mode(directory: Path, slots: int) -> Iterator[RedisServer]:
    options = ("--cluster-enabled", "yes", "--cluster-port", str(free_port()), "--cluster-require-full-coverage", "no")
    with redis_server(directory, *options) as server, server.admin() as admin:
        if slots:
            admin.execute_command("CLUSTER", "ADDSLOTS", *range(slots))
            wait_until(lambda: "cluster_state:ok" in admin.execute_command("CLUSTER", "INFO"), PATIENCE_SECONDS, "ok")
        yield server


def store_of(server: RedisServer) -> "closing[RedisStore]":
    return closing(RedisStore(settings_for(server.port), node="rabbit@a", instance="i"))


def findings(server: RedisServer, level: Level) -> list[Finding]:
    with store_of(server) as store:
        checked = doctor_checks.redis_server(store, settings_for(server.port))
        return [finding for finding in checked if finding.level is level]


def keys(server: RedisServer) -> list[str]:
    with server.admin() as admin:
        return admin.keys()


@pytest.mark.parametrize("slots", [0, pytest.param(SLOTS // 3, marks=pytest.mark.ci)])
def test_cluster_mode_is_named_before_anything_is_written(tmp_path, slots):
    with in_cluster_mode(tmp_path, slots) as server, store_of(server) as store:
        for call in (store.snapshot, lambda: store.apply(TakeLease(0))):
            with pytest.raises(StoreRefused, match="cluster mode") as refused:
                call()
            assert "cluster-enabled no" in refused.value.fix
        [wrong] = findings(server, Level.WRONG)

        assert "cluster-enabled no" in wrong.fix
        assert not keys(server)


@pytest.mark.ci
def test_a_cluster_of_one_shard_goes_on_working_with_a_warning(tmp_path):
    with in_cluster_mode(tmp_path, SLOTS) as server, store_of(server) as store:
        assert store.apply(TakeLease(0))
        assert not findings(server, Level.WRONG)
        assert any("cluster-enabled no" in warning.fix for warning in findings(server, Level.WARN))


def test_the_port_of_a_sentinel_is_named(tmp_path):
    configuration = tmp_path / "sentinel.conf"
    configuration.touch()
    with redis_server(tmp_path, "--sentinel", configuration=configuration) as server, store_of(server) as store:
        with pytest.raises(StoreRefused, match=r"redis\+sentinel://"):
            store.snapshot()
        [wrong] = findings(server, Level.WRONG)

    assert "redis+sentinel://" in wrong.fix


@pytest.mark.parametrize("command", ["CLIENT", "INFO", "EVAL", "EVALSHA", "GETRANGE", "SADD", "DEL", "XADD", "XREAD"])
def test_doctor_names_a_command_that_was_renamed(tmp_path, command):
    with redis_server(tmp_path, "--rename-command", command, "") as server:
        [wrong] = findings(server, Level.WRONG)

        assert command in wrong.found
        assert "rename-command" in wrong.fix
        assert not keys(server)


def test_doctor_finds_that_redis_takes_no_writes(tmp_path):
    with redis_server(tmp_path, "--min-replicas-to-write", "1") as server:
        [wrong] = findings(server, Level.WRONG)

    assert "too few replicas" in wrong.found


def test_doctor_leaves_nothing_in_a_usable_redis(tmp_path):
    with redis_server(tmp_path) as server:
        assert not findings(server, Level.WRONG)
        assert not keys(server)


@pytest.mark.ci
def test_check_refuses_cluster_mode_on_a_plain_host(tmp_path):
    with in_cluster_mode(tmp_path, 0) as server:
        environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(Path(__file__).parents[3]),
            "REDIS_HOST": "127.0.0.1",
            "REDIS_PORT": str(server.port),
            "RABBITMQ_NODENAME": "rabbit@localhost",
        }
        argv = [sys.executable, "-m", "rmqcluster", "check", "--json"]
        done = subprocess.run(argv, env=environment, cwd=tmp_path, capture_output=True, timeout=PATIENCE_SECONDS)

    assert done.returncode == ExitCode.CONFIGURATION
    assert any("cluster-enabled no" in problem for problem in json.loads(done.stdout)["problems"])
