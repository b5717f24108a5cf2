"""What the shell is offered for members, queues and virtual hosts, on each kind of cluster."""

import gc
import json
import threading
from types import SimpleNamespace

import pytest

from rmqcluster.cli import completing
from rmqcluster.cli.local.plain_hosts import PlainHosts
from rmqcluster.deploy.demo import state
from tests.cli.cli_bench import NODES
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import HERE, TEMPLATE, engine_server, frame

# Docker's SDK leaves its sockets to the garbage collector.
pytestmark = [pytest.mark.redis, pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")]
NAMES = ("orders", "red\x1b[31m", "two\nlines", "$(date)", "with space", "--all")
QUEUES = [*({"vhost": "a", "name": name} for name in NAMES), {"vhost": "b", "name": "mail"}]


@pytest.fixture
def complete(run, monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine.sock")
    monkeypatch.setattr(completing, "SECONDS", 30.0)

    def offered(line):
        monkeypatch.setenv(completing.SHELL_VARIABLE, "bash_complete")
        monkeypatch.setenv("COMP_WORDS", f"rmqcluster {line}")
        monkeypatch.setenv("COMP_CWORD", str(len(line.split(" "))))
        code, out, err = run()
        assert (code, err) == (0, "")
        return [row.removeprefix("plain,") for row in out.splitlines() if row]

    yield offered
    gc.collect()


def test_members_of_plain_hosts(bench, complete):
    bench.form()

    for line in ("drain ", "forget ", "rejoin ", "retire a ", "failover --to ", "recover --from ", "accept a --lost "):
        assert complete(line) == ["a", "b", "c"]
    assert complete("drain rabbit@") == complete("recover --lost ") == complete("adopt --node ") == list(NODES)


def test_queues_of_plain_hosts(bench, complete, serve, monkeypatch):
    bench.form()
    monkeypatch.setenv("RABBITMQ_NODENAME", NODES[0])
    monkeypatch.setenv("RMQCLUSTER_MANAGEMENT_PORT", str(serve(json.dumps(QUEUES).encode())))

    assert complete("convert ") == ["mail", "orders"]
    assert complete("convert --vhost b ") == complete("convert m") == ["mail"]
    for line in ("convert --vhost ", "messages peek mail --vhost ", "messages move mail orders --to-vhost "):
        assert complete(line) == ["a", "b"]


def test_a_shell_that_quotes_gets_every_printable_name(bench, monkeypatch):
    monkeypatch.setenv(completing.SHELL_VARIABLE, "zsh_complete")

    assert completing._offers(NAMES, "") == ["$(date)", "orders", "with space"]


def test_the_demo_may_be_named_before_or_after_the_verb(complete, monkeypatch):
    demo = SimpleNamespace(management_addresses=lambda: {"rmq1@localhost": "", "rmq2@localhost": ""})
    monkeypatch.setattr(state, "load", lambda _directory: demo)

    for line in ("--demo drain ", "drain --demo ", "failover --demo --to "):
        assert complete(line) == ["rmq1", "rmq2"]


def test_members_and_queues_of_a_stack(complete, tmp_path):
    services = [
        {"ID": name, "Version": {"Index": 1}, "Spec": {"Name": f"shop_{name}", "TaskTemplate": TEMPLATE, "Labels": {}}}
        for name in ("rabbitmq1", "rabbitmq2", "redis")
    ]
    with engine_server(tmp_path) as engine:
        engine.answers["GET /services"] = (200, services)
        assert complete("--stack shop drain ") == complete("drain --stack shop ") == ["rabbitmq1", "rabbitmq2"]
        assert (complete("--stack shop convert "), engine.changes) == ([], [])  # no member runs on this host

        engine.answers |= {
            "GET /containers/json": (200, [{"Id": HERE}]),
            f"POST /containers/{HERE}/exec": (201, {"Id": "x1"}),
            "GET /exec/x1/json": (200, {"Running": False, "ExitCode": 0}),
        }
        engine.commands.append(frame(json.dumps(QUEUES)))
        assert complete("convert --stack shop ") == ["mail", "orders"]
        engine.commands.append(frame(json.dumps(QUEUES)))
        assert complete("convert --stack shop --vhost ") == ["a", "b"]


@pytest.mark.parametrize("line", ["drain ", "--demo convert ", "--stack shop drain ", "--demo drain --stack shop "])
def test_a_failure_prints_nothing(complete, line):
    assert complete(line) == []


def test_a_silent_cluster_is_not_waited_for(complete, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(completing, "SECONDS", 0.1)
    monkeypatch.setattr(PlainHosts, "member_names", lambda _: [f"rabbit@{released.wait(PATIENCE_SECONDS)}"])

    assert complete("drain ") == []
    released.set()
