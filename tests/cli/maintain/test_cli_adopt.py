"""`adopt`, `status` and `wait` on a cluster whose adoption is pending; its members exist only in Redis."""

import json

import pytest

from rmqcluster.broker.admin.adoption_plan import CONSENT, CONVERSION, PlanItem
from rmqcluster.cli.maintain import adopt
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.operate.adoption import AdoptionPlan
from tests.cli.cli_bench import NODES, Executor

A, B, C = NODES
ITEMS = [
    PlanItem(CONVERSION, "classic_queues", "check", "/ \x1bplain"),
    PlanItem(CONSENT, "accounts", "delete", "guest"),
]


@pytest.fixture
def inspected(monkeypatch):
    monkeypatch.setattr(adopt, "plan_adoption", lambda *_: AdoptionPlan(dict.fromkeys(NODES, "3.13.7"), ITEMS, "alike"))


def convert(bench, *nodes, **changes):
    known = {"adopting": True, "operations": frozenset({"adopt"}), "wanted": "alike", "stamp": ""}
    for node in nodes:
        bench.write_heartbeat(node, **{**known, "whole": frozenset(f"i-{one}" for one in nodes), **changes})
    bench.lease(nodes[0])


def test_the_plan_needs_no_redis(run, inspected):
    code, out, _ = run("adopt", "--plan")

    assert (code, "\x1b" in out) == (0, False)
    assert out.index("plain") < out.index("After `rmqcluster adopt`") < out.index("delete guest")
    assert json.loads(run("adopt", "--plan", "--json")[1])["differences"][1]["name"] == "guest"


def test_the_plan_needs_a_node_name_and_the_cookie(run, monkeypatch):
    assert run("adopt", "--plan", "--node", "rabbitmq1")[0] == 64
    monkeypatch.delenv("RABBITMQ_ERLANG_COOKIE")
    code, _, err = run("adopt", "--plan")

    assert (code, "cookie of the existing cluster" in err) == (78, True)


def test_consent_is_asked_for_with_its_consequences(bench, run, inspected, monkeypatch):
    convert(bench, *NODES)
    monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: "n")
    with Executor(bench.store(A), "done") as executor:
        code, _, err = run("adopt")
        assert (code, "delete guest" in err, executor.seen) == (1, True, [])
        assert run("adopt", "--yes")[0] == 0
    assert [one.kind for one in executor.seen] == [OperationKind.ADOPT]


@pytest.mark.parametrize(
    ("of_c", "words"),
    [
        (None, f"no supervisor runs for {C}"),
        ({"drained": True}, "all members have to serve"),
        ({"wanted": "other accounts"}, f"differ from those of {C}"),
    ],
)
def test_consent_is_refused(bench, run, inspected, of_c, words):
    convert(bench, A, B)
    if of_c is not None:
        bench.write_heartbeat(C, **{"adopting": True, "operations": frozenset({"adopt"}), "wanted": "alike", **of_c})
    code, _, err = run("adopt", "--yes")

    assert (code, words in err) == (1, True), err
    assert bench.store(A).read_operation() is None


def test_consent_is_refused_for_the_plan_of_another_cluster(bench, run, monkeypatch):
    convert(bench, *NODES)
    monkeypatch.setattr(adopt, "plan_adoption", lambda *_: AdoptionPlan({"rabbit@other": "3.13.7"}, ITEMS, "alike"))

    assert "name one of them with --node" in run("adopt", "--yes")[2]


def test_there_is_nothing_to_adopt_in_our_own_cluster_or_an_empty_redis(bench, run):
    assert "no converted member" in run("adopt", "--yes")[2]
    bench.form()
    assert run("adopt")[1].startswith("nothing to do")


def test_the_status_says_what_to_type(bench, run):
    convert(bench, A)
    code, out, _ = run("status")
    assert (code, "ADOPTION PENDING" in out, f"convert {B}, then {C}" in out) == (0, True, True), out
    assert "RMQCLUSTER_SIZE" not in out

    convert(bench, *NODES)
    found = json.loads(run("status", "--json")[1])
    assert (found["lacking"], found["do"]) == ("", ["see what would change, and confirm it: rmqcluster adopt"])


def test_wait_wants_no_accounts_before_the_consent(bench, run):
    convert(bench, *NODES, wanted="wanted", stamp="")

    assert run("wait", "--timeout", "0")[0] == 0


def test_wait_tells_when_the_next_member_may_be_converted(bench, run):
    def is_whole(*more):
        return run("wait", "--whole", "--timeout", "0", *more)[0] == 0

    convert(bench, A)
    assert (is_whole(), is_whole("--nodes", "1"), is_whole("--nodes", "2")) == (True, True, False)
    assert run("wait", "--timeout", "0")[0] == 69
    convert(bench, A, whole=frozenset())
    assert not is_whole()
    convert(bench, A, view=View(frozenset(NODES), frozenset({A, B})))
    assert not is_whole("--nodes", "1")


@pytest.mark.parametrize("leave", ["sadd", "rpush", "set"])
def test_keys_of_a_shell_script_neither_count_nor_get_in_the_way(bench, run, leave):
    getattr(bench.raw, leave)("rabbitmq:cluster:members", B)
    getattr(bench.raw, leave)("rabbitmq:cluster:master", B)
    for node in (A, B):
        getattr(bench.raw, leave)(f"rabbitmq:node:{node}:heartbeat", "alive")
    convert(bench, A)
    bench.raw.sadd("rabbitmq:cluster:members", B, "rabbit@gone")
    convert(bench, A)

    assert bench.raw.smembers("rabbitmq:cluster:members") == {A, B}
    assert run("wait", "--whole", "--timeout", "0")[0] == 0
    assert "no supervisor runs" in run("adopt", "--yes")[2]


def test_queues_points_to_the_adoption(bench, run):
    convert(bench, *NODES)

    assert "until `rmqcluster adopt`" in run("queues")[2]
