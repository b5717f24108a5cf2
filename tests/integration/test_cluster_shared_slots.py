"""Bad tasks among good ones in shared slots, with a real broker, PostgreSQL, scheduler and workers."""

# ruff: noqa: F811 - fixtures
from contextlib import closing

import pytest

from rmqcluster.deploy.demo import app, tasks
from rmqcluster.tasks.separation import SEPARATION_RULE
from tests.integration.workers_rig import (
    client,  # noqa: F401 - a fixture
    restart,
)
from tests.support.clusters.cluster import Cluster
from tests.support.common import wait_until
from tests.support.jobs import JOBS_DIRECTORY

pytestmark = pytest.mark.slow
SECONDS = 150


@pytest.fixture(scope="module")
def deployed():
    with closing(Cluster.formed(1)) as cluster:
        cluster.demo = tasks.start(cluster.demo, cluster.owner, print)
        cluster.demo = app.deploy(cluster.demo, cluster.owner, print, ["culprit_jobs"], JOBS_DIRECTORY)
        yield cluster


def submit(client, name, *culprits):
    """A hundred tasks, with the culprits in their middle."""
    behaviours = ["well"] * 50 + list(culprits) + ["well"] * (50 - len(culprits))
    ids = client.map(name, [f'["{how}"]' for how in behaviours])
    return ids, ids[50 : 50 + len(culprits)]


def failed(client, ids):
    return [task for task in ids if client.wait(task, SECONDS).state != "succeeded"]


def retries_used(client, ids):
    return sum(client.look(task)["task"]["failures"] for task in ids)


@pytest.mark.parametrize("how", ["grow", "block", "crash", "fork", "burn"])
@pytest.mark.proves("T4")
def test_only_the_culprit_fails(client, how):
    ids, [culprit] = submit(client, "default_retries", how)
    assert failed(client, ids) == [culprit]
    assert retries_used(client, ids) == 4
    assert len(client.look(culprit)["attempts"]) <= 4 + 3


def test_several_culprits_fail_among_new_tasks_and_under_a_new_leader(deployed, client):
    ids, culprits = submit(client, "one_retry", "grow", "crash", "grow")
    wait_until(lambda: client.look(culprits[0])["attempts"], SECONDS, "the first failure")
    restart(deployed, "scheduler")

    def have_ended():
        ids.extend(client.map("one_retry", ['["well"]'] * 3))
        return all(client.look(task)["task"]["finished_at"] for task in culprits)

    wait_until(have_ended, SECONDS, "the culprits' end")
    assert failed(client, ids) == culprits
    assert retries_used(client, ids) == 3 * 2


def test_a_task_without_retries_starts_once(client):
    ids, [culprit] = submit(client, "no_retry", "crash")
    assert {culprit} < set(failed(client, ids))
    assert not any(line["rule"] == SEPARATION_RULE for task in ids for line in client.look(task)["history"])
