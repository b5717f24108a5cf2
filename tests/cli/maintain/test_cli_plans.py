"""`--plan` changes nothing and asks nothing; what is shown before a change is what then happens."""

import io
import json

import pytest

from rmqcluster.cli.maintain import provision
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.errors import ExitCode
from rmqcluster.operate import broker_restart
from rmqcluster.operate.operation_progress import OperationOutcome
from tests.cli.cli_bench import NODES, OPERATION_KEY
from tests.cli.cli_scenes import alone, drained, forgotten, healthy, lost, pruned, restored, wiped

pytestmark = pytest.mark.redis


def up_to_date(bench):
    healthy(bench)
    for node in NODES:
        bench.write_heartbeat(node, operations=frozenset(OperationKind))


@pytest.mark.parametrize(
    ("scene", "line", "refusal"),
    [
        (healthy, "failover", ""),
        (healthy, "rebalance --replicas", ""),
        (healthy, "drain b --wait", ""),
        (healthy, "clear", ""),
        (pruned, "provision --prune", ""),
        (drained, "revive b", ""),
        (lost, "forget c", ""),
        (wiped, "replace c", ""),
        (forgotten, "rejoin c", ""),
        (restored, "accept c", ""),
        (alone, "recover --from a --accept-data-loss", ""),
        (alone, "recover --from a", "--accept-data-loss"),
        (lost, "drain b", "rabbit@c does not report to Redis"),
        (healthy, "forget c", "rabbit@c is alive"),
        (up_to_date, "restart-broker b", ""),
        (lost, "restart-broker b", "rabbit@c does not report to Redis: one member at a time"),
        (lost, "restart-broker c", "nothing might start its broker again"),
        (drained, "restart-broker c", "rabbit@b is in maintenance"),
        (healthy, "clear --identity", "still alive"),
    ],
)
def test_a_plan_is_one_document_and_changes_nothing(bench, run, monkeypatch, scene, line, refusal):
    no_queues = QueueReport((), frozenset(NODES), frozenset(NODES))
    monkeypatch.setattr(broker_restart, "evaluator", lambda *_: lambda *_: None)
    monkeypatch.setattr(broker_restart.inspection, "parse", lambda *_: no_queues)
    scene(bench)
    keys = set(bench.raw.keys())
    code, text, errors = run(*line.split(), "--plan")
    json_code, output, _ = run(*line.split(), "--plan", "--json", "--yes")
    document = json.loads(output)

    assert (code, json_code, document["outcome"]) == ((1, 1, "refused") if refusal else (0, 0, "planned"))
    assert (text.splitlines(), errors) == (document["consequences"] + document["refusals"], "")
    assert refusal in text
    assert set(bench.raw.keys()) == keys
    assert not bench.raw.exists(OPERATION_KEY)


@pytest.mark.parametrize(("version", "closes"), [("4.3.8", False), ("4.3.9", True)])
def test_the_plan_of_a_prune_says_whether_removed_permissions_disconnect(bench, run, version, closes):
    bench.form()
    note = "1 leftover of an earlier configuration: account worker9 DO: rmqcluster provision --prune"
    for node in NODES:
        bench.write_heartbeat(node, version=version, notes=(note,))
    _, text, _ = run("provision", "--prune", "--plan")
    assert "An account that is removed loses its connections." in text
    assert ("whose permissions in a virtual host are removed" in text) is closes


@pytest.mark.parametrize(
    ("is_due", "options", "answers", "corrections"),
    [
        (False, "--yes", "", [True]),
        (True, "--yes", "", [True]),
        (True, "--yes --edits-only", "", [False]),
        (True, "--remove-leftovers", "y\nn\n", [False]),
        (True, "--remove-leftovers", "y\ny\n", [True]),
        (False, "--remove-leftovers", "y\n", [True]),
        (False, "--remove-leftovers", "n\n", []),
    ],
)
def test_the_drift_is_corrected_as_announced(bench, run, monkeypatch, is_due, options, answers, corrections):
    healthy(bench)
    plan, applied = DefinitionsPlan(is_due=is_due, can_correct=True), []

    def apply(_session, _examined, agreed, _say):
        applied.append(agreed.corrects)
        return OperationOutcome(None, OperationRequest(OperationKind.PRUNE), "", "done", "applied", ExitCode.OK)

    monkeypatch.setattr(provision, "_examine", lambda *_: None)
    monkeypatch.setattr(provision.planning, "summary", lambda *_, **__: plan)
    monkeypatch.setattr(provision.planning, "discards", lambda *_: ([], []))
    monkeypatch.setattr(provision.planning, "may_fill", lambda *_: False)
    monkeypatch.setattr(provision.planning, "disconnections", lambda *_: ())
    monkeypatch.setattr("rmqcluster.operate.definitions.provisioning.apply_definitions", apply)
    monkeypatch.setattr("sys.stdin", io.StringIO(answers))
    code, _, shown = run("provision", *options.split())

    assert (code, applied) == (0 if corrections else 1, corrections)
    assert ("The drift will be corrected" in shown) is (options == "--yes")
    assert ("The drift stays" in shown) is (options != "--yes")
