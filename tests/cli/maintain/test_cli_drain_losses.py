"""The plan of `drain` names the transient messages that the member's stop would drop."""

import json
from unittest.mock import Mock

import pytest

from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.operate import draining
from tests.cli.cli_bench import Executor
from tests.cli.cli_scenes import A, B, drained, healthy, lost

pytestmark = pytest.mark.redis
LOSS = f"{B}: shop mail\\n loses its transient messages, as in any restart: 1,200"


@pytest.fixture
def counting(bench, monkeypatch):
    count = Mock(return_value={B: [{"vhost": "shop", "queue": "mail\n", "messages": 1200}]})
    monkeypatch.setattr(draining, "transient_messages", count)
    return count


@pytest.mark.parametrize(("scene", "options"), [(healthy, ()), (healthy, ("--wait",)), (lost, ("--wait",))])
def test_the_plan_names_them(bench, run, counting, scene, options):
    scene(bench)
    code, document, _ = run("drain", "b", "--plan", "--json", *options)

    assert (code, json.loads(document)["consequences"][-2:]) == (0, ["If you then stop or restart it:", LOSS])


def test_without_any_it_says_nothing_of_a_stop(bench, run):
    healthy(bench)

    assert run("drain", "b", "--plan")[1].splitlines()[-1] == "Until then one more loss may stop queues."


@pytest.mark.parametrize("answer", [{}, CommandFailed("no answer"), ConfigurationError("no tools")])
def test_a_failed_count_is_said_and_prevents_no_drain(bench, run, counting, answer):
    healthy(bench)
    counting.side_effect = [answer]
    with Executor(bench.store(A), "done"):
        code, _, said = run("drain", "b", "--yes")

    assert (code, f"{B}: its transient messages could not be counted" in said) == (0, True)


@pytest.mark.parametrize(
    ("scene", "options", "code"),
    [(drained, ("--yes",), 0), (lost, ("--yes",), 1), (healthy, ("--yes", "--json", "--no-wait"), 0)],
    ids=["nothing to do", "refused", "a rollout"],
)
def test_no_broker_is_asked_in_vain(bench, run, counting, scene, options, code):
    scene(bench)

    assert (run("drain", "b", *options)[0], counting.call_count) == (code, 0)


def test_setting_aside_is_the_stop_itself(counting):
    plan = Plan(OperationRequest(OperationKind.DRAIN, B, consent=True), None, ("its broker stops",))

    assert draining.with_transient_losses(Mock(), plan).follows == ("its broker stops", LOSS)
