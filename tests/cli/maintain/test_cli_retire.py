"""`retire` and `rebalance --replicas` take one operation after the other, until the work is done."""

import json

import pytest

from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.operate import waiting
from tests.cli.cli_bench import NODES, OPERATION_KEY, Executor
from tests.cli.cli_scenes import A, B, C

pytestmark = pytest.mark.redis
KNOWN = frozenset(OperationKind)


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(waiting, "PATIENCE_SECONDS", 0.3)
    monkeypatch.setattr(waiting, "POLL_SECONDS", 0.05)


def announce(bench, nodes=NODES, running=None, **changes):
    view = View(frozenset(nodes), frozenset(running or nodes))
    for node in running or nodes:
        bench.write_heartbeat(node, **{"view": view, "listed": view.members, "operations": KNOWN, "size": 1, **changes})


@pytest.fixture
def three(bench):
    bench.form()
    announce(bench)
    return bench


def leaving(bench, *answers):
    """An executor whose subject is gone after the operations that are done."""
    members = list(NODES)

    def leave():
        if answers[min(len(played.seen), len(answers)) - 1] == "done":
            members.remove(played.seen[-1].subject)
            bench.raw.delete(f"rabbitmq:node:{played.seen[-1].subject}:announcement")
            announce(bench, members)

    played = Executor(bench.store(A), *answers, first=leave)
    return played


@pytest.fixture
def broker_lists(serve, monkeypatch):
    def lists(*rows):
        monkeypatch.setenv("RABBITMQ_NODENAME", A)
        monkeypatch.setenv("RMQCLUSTER_MANAGEMENT_PORT", str(serve(json.dumps(rows).encode())))

    return lists


def test_members_retire_one_after_the_other_and_a_failure_is_repeated(three, run):
    with leaving(three, "failed", "done") as played:
        code, text, _ = run("retire", B, "c", "--yes", "--json")

    assert (code, json.loads(text)["retired"]) == (0, [B, C])
    assert [(one.executor, one.lost) for one in played.seen] == [(C, {B, C}), (C, {B, C}), (B, {B})]
    assert run("retire", B, C, "--yes")[:2] == (0, f"nothing to do: the cluster does not list {B}, {C}\n")


@pytest.mark.parametrize(("answer", "attempts"), [("refused", 1), ("failed", waiting.ATTEMPTS)])
def test_it_ends_with_what_does_not_pass(three, run, answer, attempts):
    with leaving(three, answer) as played:
        code, _, said = run("retire", C, "--yes")

    assert (code, len(played.seen)) == (1, attempts)
    assert said.endswith(f"{answer}: so it ended\n")


def c_is_down(bench):
    bench.lose(C)
    announce(bench, running=(A, B))


@pytest.mark.parametrize(
    ("scene", "command", "words"),
    [
        (c_is_down, ("retire", C), f"rmqcluster forget {C}"),
        (c_is_down, ("retire", B), f"{C} does not report to Redis"),
        (c_is_down, ("rebalance", "--replicas"), f"{C} does not report to Redis"),
        (lambda bench: announce(bench, size=3), ("retire", B, C), f"first restart {A} with the new size"),
        (announce, ("retire", A, B, C), "no member would be left"),
        (lambda bench: bench.raw.flushall(), ("retire", C), "no confirmed member reports"),
    ],
)
def test_nothing_is_requested_in_vain(three, run, scene, command, words):
    scene(three)
    code, _, said = run(*command, "--yes")

    assert code != 0
    assert words in said
    assert three.raw.exists(OPERATION_KEY) == 0


def test_a_classic_queue_is_named_also_beside_older_members(bench, run, broker_lists):
    bench.form()
    row = {"vhost": "/", "type": "classic", "node": C, "durable": True}
    broker_lists(
        row | {"name": "audit"},
        row | {"name": "busy", "durable": False, "messages": 2},
        row | {"name": "idle", "durable": False, "messages": 0},
        row | {"name": "mine", "exclusive": True},
        row | {"name": "stays", "node": A},
        row | {"name": "moves", "type": "quorum"},
    )
    code, text, _ = run("retire", "--plan", "--json", C)
    (refusal,) = json.loads(text)["refusals"]
    announce(bench)
    refused = run("retire", C, "--yes")

    assert code == 0
    assert f"{C}: / audit, / busy. Move" in refusal
    assert "rmqcluster convert --all" in refusal
    assert run("retire", "--plan", "--json", B)[:2] == (0, '{\n  "refusals": []\n}\n')
    assert (refused[0], refusal in refused[2], bench.raw.exists(OPERATION_KEY)) == (1, True, 0)


def test_a_plan_that_cannot_read_the_queues_does_not_call_them_safe(three, run):
    code, text, _ = run("retire", "--plan", "--json", C)

    assert code != 0
    assert "refusals" not in text


def test_replicas_are_spread_by_the_monitor(three, run):
    with Executor(three.store(A), "done") as played:
        assert run("rebalance", "--replicas", "--yes")[:2] == (0, "done: so it ended\n")

    assert [(one.kind, one.executor) for one in played.seen] == [(OperationKind.SPREAD, "")]
