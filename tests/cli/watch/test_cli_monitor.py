"""`rmqcluster monitor` as a process, with a real Redis and members that are only their records."""

import json
import os
import socket
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from rmqcluster.cli.session import Session
from rmqcluster.operate.status_sources import fetch, read_status_again
from rmqcluster.supervisor.api.answers import Request
from rmqcluster.supervisor.api.monitor import STALE_SECONDS, MonitorApi
from rmqcluster.supervisor.run.monitor import HealthLog
from tests.cli import cli_bench
from tests.cli.cli_bench import Bench, Run, Serve
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import free_port, redis_server

pytestmark = pytest.mark.redis
A, B, C = NODES = ("a@localhost", "b@localhost", "c@localhost")


@pytest.fixture(autouse=True)
def on_loopback(bare: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RMQCLUSTER_HTTP_BIND", "127.0.0.1")
    monkeypatch.setenv("RMQCLUSTER_TTL_SECONDS", "600")
    monkeypatch.setattr(cli_bench, "NODES", NODES)
    monkeypatch.setattr(Bench.lease, "__defaults__", (A,))


@contextmanager
def monitor(*flags: str):
    """Gives a function that waits for a text in its log."""
    log = Path("monitor.log")
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}
    argv = [sys.executable, "-m", "rmqcluster", "monitor", *flags]
    with log.open("wb") as out, subprocess.Popen(argv, env=environment, stdout=out, stderr=out) as process:

        def logs(text: str) -> str:
            wait_until(lambda: text in log.read_text() or process.poll() is not None, PATIENCE_SECONDS, text)
            assert process.poll() is None
            return log.read_text()

        try:
            yield logs
        finally:
            process.terminate()
            print(log.read_text())
    assert process.returncode == 0
    assert "a bug in" not in log.read_text()


def test_it_logs_changes_and_takes_no_port(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a member's settings and no flag, beside that member."""
    monkeypatch.setenv("RMQCLUSTER_LOG", "json")
    bench.form()
    bench.event("report", "from before the start")
    keys = set(bench.raw.keys())
    with socket.create_server(("127.0.0.1", int(os.environ["RMQCLUSTER_HTTP_PORT"]))), monitor() as logs:
        logs("HEALTHY  3 of 3")
        assert set(bench.raw.keys()) == keys
        bench.event("report", "news")
        bench.lose(C)
        lines = [json.loads(line) for line in logs(f"{C} LOST").splitlines()]

    assert [(line["text"], line["rule"]) for line in lines if line["kind"] == "report"] == [(f"{A}: news", 830)]


@pytest.mark.ci
def test_it_serves_while_members_and_redis_are_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It looks for members at its own port, too, and must not believe its own last answer."""
    address = f"127.0.0.1:{os.environ['RMQCLUSTER_HTTP_PORT']}"
    with redis_server(tmp_path) as redis, redis.admin() as raw, Bench(raw) as bench:
        monkeypatch.setenv("REDIS_PORT", str(redis.port))
        bench.form()
        bench.event("report", "the last words")
        with monitor("--http") as logs:
            logs("HEALTHY")
            assert 'rmqcluster_verdict{verdict="healthy"} 1.0' in fetch(address, "/metrics")
            raw.delete(*raw.keys("rabbitmq:node:*"))
            logs("0 of 3")
            redis.stop()
            wait_until(lambda: "redis_reachable 0.0" in fetch(address, "/metrics"), PATIENCE_SECONDS, "Redis is missed")
            status, metrics, page, history = (fetch(address, path) for path in ("/status", "/metrics", "/", "/history"))

    assert {row["node"]: row["running"] for row in json.loads(status)["members"]} == dict.fromkeys(NODES)
    assert 'rmqcluster_verdict{verdict="unknown"} 1.0' in metrics
    assert "rmqcluster_broker_ready" not in metrics
    assert "UNKNOWN" in page
    assert json.loads(history)[-1]["text"] == "the last words"


def test_without_redis_it_asks_the_members_that_it_has_seen(serve: Serve) -> None:
    document = json.dumps({"members": [{"node": node, "running": True, "mutual": True} for node in NODES]}).encode()
    ports = {A: serve(document), B: serve(document), C: free_port()}

    status = read_status_again(Session(), {node: f"127.0.0.1:{port}" for node, port in ports.items()})

    assert status.headline.startswith("COORDINATION LOST")
    assert [row.running for row in status.members] == [True, True, None]


def test_time_passing_is_no_news() -> None:
    journal, status = Mock(), read_status_again(Session(), {})
    log = HealthLog(journal)
    for reason in ("a LOST 4s", "a LOST 2m41s", "a LOST 3h05m", "b LOST 4s"):
        log.status(replace(status, reasons=(reason,)))

    assert [c.args[0] for c in journal.say.call_args_list if " LOST" in c.args[0]] == ["a LOST 4s", "b LOST 4s"]


def test_it_serves_nothing_stale_and_changes_nothing() -> None:
    clock = Mock(return_value=0.0)
    api = MonitorApi(Session().settings, "monitor", clock)

    def codes() -> list[int]:
        return [api.respond(Request("GET", path)).status for path in ("/livez", "/status", "/")]

    assert codes() == [200, 503, 503]
    api.show(read_status_again(Session(), {}), ())
    assert codes() == [200, 200, 200]
    assert [api.respond(Request("POST", path)).status for path in ("/pause", "/status")] == [404, 405]
    clock.return_value = STALE_SECONDS + 1
    assert codes() == [503, 503, 503]
    assert "rmqcluster_verdict" not in api.respond(Request("GET", "/metrics")).body


def test_a_taken_port_and_a_missing_cookie_are_refused(run: Run, serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    code, _, said = run("monitor", "--port", str(serve(b"")))
    assert (code, "Choose a free --port" in said) == (78, True)

    monkeypatch.delenv("RABBITMQ_ERLANG_COOKIE")
    code, _, said = run("monitor")
    assert (code, "RABBITMQ_ERLANG_COOKIE: required" in said) == (78, True)
