"""Bad tasks among good ones in shared slots, with a real broker, PostgreSQL, scheduler and workers."""

from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import rmqcluster
from rmqcluster.deploy.demo import app, proc, tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.separation import SEPARATION_RULE
from tests.support.clusters.cluster import Cluster
from tests.support.common import wait_until
from tests.support.releases import checked_out

pytestmark = pytest.mark.slow
SECONDS = 150
BEFORE_SEPARATION = "a4d8dd7a"


@pytest.fixture(scope="module")
def deployed():
    with closing(Cluster.formed(1)) as cluster:
        cluster.demo = tasks.start(cluster.demo, cluster.owner, print)
        cluster.demo = app.deploy(cluster.demo, cluster.owner, print, ["culprit_jobs"], Path(__file__).parent)
        yield cluster


@pytest.fixture
def client(deployed):
    with Tasks(tasks.database(deployed.demo.directory), by="test") as opened:
        yield opened


def submit(client, name, *culprits):
    """A hundred tasks, with the culprits in their middle."""
    behaviours = ["well"] * 50 + list(culprits) + ["well"] * (50 - len(culprits))
    ids = client.map(name, [f'["{how}"]' for how in behaviours])
    return ids, ids[50 : 50 + len(culprits)]


def failed(client, ids):
    return [task for task in ids if client.wait(task, SECONDS).state != "succeeded"]


def retries_used(client, ids):
    return sum(client.look(task)["task"]["failures"] for task in ids)


def restart(cluster, *names):
    proc.end([process for name in names for process in tasks.processes(cluster.demo, name)], tasks.STOP_SECONDS)
    cluster.demo = tasks.start(cluster.demo, cluster.owner, print)


@contextmanager
def of_earlier_release(cluster, *names):
    with checked_out(BEFORE_SEPARATION) as release:
        with pytest.MonkeyPatch.context() as patch:  # the demo starts the package that it finds there
            patch.setattr(rmqcluster, "__file__", str(release / "rmqcluster/__init__.py"))
            restart(cluster, *names)
        try:
            yield
        finally:
            restart(cluster, *names)


@pytest.mark.parametrize("how", [pytest.param("grow", marks=pytest.mark.release), "block", "crash", "fork", "burn"])
def test_only_the_culprit_fails(client, how):
    ids, [culprit] = submit(client, "default_retries", how)
    assert failed(client, ids) == [culprit]
    assert retries_used(client, ids) == 4
    assert len(client.look(culprit)["attempts"]) <= 4 + 3


@pytest.mark.release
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


@pytest.mark.release
def test_tasks_of_a_killed_process_are_separated_on_earlier_workers(deployed, client):
    with of_earlier_release(deployed, *tasks.WORKERS):
        ids, culprits = submit(client, "one_retry", "grow")
        assert failed(client, ids) == culprits


@pytest.mark.release
def test_an_earlier_scheduler_charges_each_task_a_retry(deployed, client):
    with of_earlier_release(deployed, "scheduler"):
        ids, [culprit] = submit(client, "one_retry", "crash")
        assert culprit in failed(client, ids)
        assert retries_used(client, ids) > 2
        assert failed(client, submit(client, "one_retry")[0]) == []
