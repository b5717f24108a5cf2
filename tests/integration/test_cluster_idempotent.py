"""Idempotent tasks with real brokers, PostgreSQL, a scheduler and workers."""

from contextlib import closing
from dataclasses import replace
from itertools import pairwise

import pytest

from rmqcluster.deploy.demo import app, proc, tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.losses import FREE_LOSS_RULE, FREE_LOSSES_MAX
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS
from tests.integration.workers_rig import client, of_earlier_release  # noqa: F401
from tests.support.clusters.cluster import Cluster
from tests.support.common import wait_until
from tests.support.jobs import JOBS_DIRECTORY, load_jobs

# ruff: noqa: F811
pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
idempotent_jobs = load_jobs("idempotent_jobs")
cube = idempotent_jobs.cube
linger = idempotent_jobs.linger
square = idempotent_jobs.square
SECONDS = 150


@pytest.fixture(scope="module")
def deployed():
    with closing(Cluster.formed(3)) as cluster:
        cluster.demo = app.deploy(cluster.demo, cluster.owner, print, ["idempotent_jobs"], JOBS_DIRECTORY)
        with Tasks(tasks.url(cluster.demo)) as operator:
            operator.apply([replace(operator.definition(name), idempotent=True) for name in ("linger", "square")])
        yield cluster


def await_start(client, task):
    """Until its worker has reported it."""
    query = "select 1 as one from task join worker w on w.id = worker where task.id = %s and state = 'running'"
    wait_until(lambda: client.rows(f"{query} and w.running > 0", (task,)), SECONDS, "it runs")


def test_a_task_that_keeps_losing_its_worker_is_spared_three_times_and_then_fails(deployed, client):
    proc.end(tasks.processes(deployed.demo, "worker2"), tasks.STOP_SECONDS)
    task = client.submit(linger)
    for _ in range(FREE_LOSSES_MAX + 2):
        await_start(client, task)
        proc.end(tasks.processes(deployed.demo, "worker1"), term_seconds=0)
        wait_until(lambda: client.outcome(task).state != "running", SECONDS, "it is taken back")
        deployed.demo = tasks.start(deployed.demo, deployed.owner, print, ["worker1"])
    deployed.demo = tasks.start(deployed.demo, deployed.owner, print)
    history = client.look(task)["history"]
    ends = [(start, end) for start, end in pairwise(history) if end["before"] == "running"]
    assert [end["rule"] for _, end in ends] == [FREE_LOSS_RULE] * FREE_LOSSES_MAX + [60, 70]
    assert min(end["at"] - start["at"] for start, end in ends).total_seconds() < LEASE_SECONDS  # so no lease has ended


@pytest.mark.parametrize("end", ["kill", "terminate"])
def test_restarts_of_the_brokers_take_no_task_from_a_live_worker(deployed, client, end):
    await_start(client, task := client.submit(linger))
    before = client.look(task)["history"]
    for number in (1, 2, 3):
        getattr(deployed, end)(number)
        if end == "terminate":
            deployed.exit_code(number, SECONDS)
        deployed.start(number)
        deployed.await_members(number)
        assert client.result(client.submit(square, 3), SECONDS) == 9
    assert client.look(task)["history"] == before
    client.cancel(task)


@pytest.mark.parametrize("names", [("scheduler",), tasks.WORKERS[:1]])
def test_both_kinds_of_task_run_beside_an_earlier_release(deployed, client, names):
    with of_earlier_release(deployed, *names):
        ids = client.map(square, range(200)) + client.map(cube, range(200))
        assert client.gather(ids, SECONDS) == [number**power for power in (2, 3) for number in range(200)]
        keyed = [client.submit(cube, 2, unique_key="k")]
        client.wait(keyed[0], SECONDS)
        assert client.submit(cube, 2, unique_key="k") not in keyed
