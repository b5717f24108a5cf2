"""What a script must not overlook, although all brokers serve."""

import json
from unittest.mock import Mock

import pytest

from rmqcluster.cluster.core.risks import Risk, RiskKind
from rmqcluster.cluster.status import risks
from rmqcluster.supervisor.api import task_health
from tests.cli.cli_bench import NODES, Bench, Run
from tests.support.builders.shown_reports import quiet

pytestmark = pytest.mark.redis


def test_schedulers_are_missed_as_long_as_they_are_deployed(bench: Bench, run: Run, monkeypatch):
    monkeypatch.setenv("RMQCLUSTER_SCHEDULER_ADDRESS", "scheduler:15680")
    monkeypatch.setattr(task_health, "resolved", Mock(side_effect=OSError))
    bench.form()
    assert run("status")[0] == 0
    for count, expected in ((2, (1, "no_scheduler")), (0, (0, None))):
        assert run("survey", f"--schedulers={count}")[0] == 0
        for command in ("status", "health"):
            code, out, _ = run(command, "--json")
            assert (code, json.loads(out)["tasks"]) == expected


@pytest.mark.parametrize("kind", [RiskKind.CERTIFICATE, RiskKind.BACKUP])
def test_a_risk_fails_the_status_only_on_request(bench: Bench, run: Run, monkeypatch, kind):
    bench.form()
    bench.store(NODES[0]).write_workload(quiet())
    assert run("status", "--fail-on-warning")[0] == 0
    monkeypatch.setattr(risks, "judged", lambda _: {kind: Risk("it is late", "act", 1)})
    assert (run("status")[0], run("status", "--fail-on-warning")[0]) == (0, 1)


def test_a_rollout_learns_that_redis_refuses_the_password(bench: Bench, run: Run, monkeypatch):
    bench.form()
    assert not json.loads(run("survey")[1])["is_refused_by_redis"]
    monkeypatch.setenv("REDIS_USER", "member")
    monkeypatch.setenv("REDIS_PASS", "revoked")
    assert json.loads(run("survey")[1])["is_refused_by_redis"]
