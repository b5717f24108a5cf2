"""A Django project that is killed at random, with real workers and no later request."""

import json
import sys

import pytest

from rmqcluster.deploy.demo import state, tasks
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until
from tests.support.frameworks_rig import INSTALL_SECONDS
from tests.support.ledger_rig import PROJECT, ROOT, Ledger


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_workers_run_each_committed_task_once(tmp_path):
    log = tmp_path / "worker.log"

    def is_ready():
        assert worker.poll() is None, log.read_text()
        return "\nready:" in log.read_text()

    def has_run_all():
        return set(ledger.column("select token from ledger_run")) >= set(orders)

    with typed_demo(1) as demo, log.open("w") as output:
        demo.run("--demo", "up", "--tasks")
        password = demo.state.secret_file(state.APP_ROLE).read_text().strip()
        ledger = Ledger(tasks.url(demo.state), tasks.url_as(demo.state, tasks.APP_USER, password))
        environment = demo.environment | ledger.variables | {"PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"}
        options = {"cwd": PROJECT, "env": environment, "stdout": output, "stderr": output}
        with child_process([sys.executable, "-m", "rmqcluster", "--demo", "dev"], **options) as worker:
            wait_until(is_ready, INSTALL_SECONDS, "the development worker is ready")
            ledger.kill_at_random(seed=3, kills=10)
            orders = ledger.column("select token from ledger_order")
            wait_until(has_run_all, 120 + PATIENCE_SECONDS, "each committed task has run")
            worker.terminate()
            worker.wait(PATIENCE_SECONDS)
        audit = json.loads(ledger.manage("audit"))
    assert audit == {"orders": len(orders), "missing": 0, "repeated": 0, "rolled_back": 0}
