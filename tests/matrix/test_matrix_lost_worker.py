"""Row K17: a busy worker is killed, whichever release it and its scheduler are of."""

import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest

from rmqcluster.deploy.demo import layout, tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.releases import PREVIOUS, ROOT, checked_out

pytestmark = pytest.mark.timeout(600)
TODAY = "today"
SLOTS, TASKS = 2, 400
JOBS = """
import os
from rmqcluster.tasks import task

@task
def note():
    with open({log!r}, "a") as log:
        log.write(os.environ["RMQCLUSTER_TASK_ID"] + "\\n")
"""


@pytest.fixture(scope="module")
def cluster():
    """One broker and PostgreSQL; a function that notes each start."""
    formed = Cluster.formed(1)
    try:
        formed.demo = tasks.start(formed.demo, formed.owner, print, names=())
        programs, log = tasks.programs(formed.demo), str(formed.demo.directory / "starts")
        layout.write(programs / "jobs.py", JOBS.format(log=log), formed.owner, 0o644)
        yield formed
    finally:
        formed.close()


@contextmanager
def running(cluster, release, command, account, **variables):
    with ExitStack() as ends:
        code = ROOT if release == TODAY else ends.enter_context(checked_out(release))
        programs = tasks.programs(cluster.demo)
        given = cluster.told(account, command) | variables | {"PYTHONPATH": f"{code}{os.pathsep}{programs}"}
        argv = [sys.executable, "-m", "rmqcluster", command]
        process = ends.enter_context(subprocess.Popen(argv, env=given, cwd=programs))
        ends.callback(process.terminate)
        yield process


@pytest.mark.parametrize(
    ("scheduler", "worker", "retries"),
    [
        pytest.param(TODAY, TODAY, 0, marks=pytest.mark.release),
        *((TODAY, TODAY, 3), (TODAY, PREVIOUS, 0), (PREVIOUS, TODAY, 0)),
    ],
)
@pytest.mark.proves("T2", "T3")
def test_k17_a_killed_worker_leaves_one_task_per_slot_in_doubt(cluster, scheduler, worker, retries):
    """All others run once, and use up no retry."""
    log, database = layout.write(cluster.demo.directory / "starts", "", cluster.owner, 0o666), tasks.url(cluster.demo)
    variables = {"RMQCLUSTER_TASKS_DIRECTORY": str(tasks.programs(cluster.demo)), "RMQCLUSTER_WORKER_SLOTS": str(SLOTS)}
    variables["RMQCLUSTER_WORKER_APP"] = "jobs"
    with (
        Tasks(database) as client,
        running(cluster, scheduler, "scheduler", "scheduler", RMQCLUSTER_DATABASE_URL=database),
    ):
        client.apply([Definition("note", retries=retries, backoff_seconds=0, function="jobs:note")])
        ids = client.map("note", [""] * TASKS)
        with running(cluster, worker, "worker", "worker1", **variables) as first:
            wait_until(lambda: len(log.read_text().split()) > TASKS // 2, 2 * PATIENCE_SECONDS, "it is busy")
            first.kill()
        with running(cluster, TODAY, "worker", "worker2", **variables):
            client.gather(ids, 3 * PATIENCE_SECONDS, return_exceptions=True)
        rows = client.rows("select id, state, failures from task where id = any(%s::uuid[])", (ids,))
    in_doubt, starts = {row["id"] for row in rows if row["failures"]}, Counter(log.read_text().split())
    assert len(in_doubt) <= SLOTS
    assert {(row["state"], starts[row["id"]]) for row in rows if row["id"] not in in_doubt} == {("succeeded", 1)}
    assert max(starts.values()) <= (2 if retries else 1)
