"""Row K34: tasks under the faults that take too long for `make test`."""

import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from rmqcluster.deploy.demo import proc, tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import PREEMPTED
from rmqcluster.tasks.scheduling.leader import CLAIM_SECONDS
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS
from rmqcluster.tasks.worker.worker import DISK_FULL
from tests.chaos.tasks import Trial
from tests.support.clusters.cluster import Cluster, drain
from tests.support.common import PATIENCE_SECONDS, never, wait_until


@pytest.fixture
def trial(formed: Cluster) -> Iterator[Trial]:
    formed.heal()
    found = Trial(formed.demo, formed.owner, random.Random(1), lambda words: None)
    yield found
    formed.demo = found.demo


@pytest.fixture
def submitter(trial: Trial) -> Iterator[Tasks]:
    with Tasks(tasks.database(trial.demo.directory), by="test") as found:
        yield found


def await_start(trial: Trial, *ids: str) -> None:
    wait_until(lambda: all(one in trial.record() for one in ids), PATIENCE_SECONDS, "they run")


def run(*argv: str, given: str = "") -> str:
    return subprocess.run(argv, input=given, stdout=subprocess.PIPE, text=True, timeout=60, check=True).stdout


@pytest.mark.release
@pytest.mark.proves("T8")
def test_k34_a_high_task_takes_the_slot_of_a_low_one(trial: Trial, submitter: Tasks) -> None:
    """The low one says why it was ended, and has lost no try."""
    low = [submitter.submit("idle", "200") for _ in range(len(trial.workers) * len(os.sched_getaffinity(0)))]
    await_start(trial, *low)
    assert submitter.wait(submitter.submit("urgent", "0"), 30).state == "succeeded"
    query = "select distinct failures from history join task on id = task where reason = %s"
    assert submitter.rows(query, (PREEMPTED,)) == [{"failures": 0}]
    for one in low:
        submitter.cancel(one)


def test_k34_a_poison_task_uses_its_tries_and_no_more(submitter: Tasks) -> None:
    """What each of them wrote can be read."""
    submitter.apply([Definition("poison", "record", retries=2, backoff_seconds=0.1)])
    poison = submitter.submit("poison", b"\xff\0$(nothing)")
    assert submitter.wait(poison, PATIENCE_SECONDS).error == "exit code 1"
    assert ["sleep" in one["log"] for one in submitter.look(poison)["attempts"]] == [True] * 3


@pytest.mark.release
@pytest.mark.proves("T13")
def test_k34_a_backup_is_restored_under_a_running_leader(trial: Trial, submitter: Tasks) -> None:
    """All that it has unfinished ends, without waiting for an offer to be given up; what is lost is said."""
    database = tasks.database(trial.demo.directory)
    submitter.apply([Definition("held", "record", most_at_once=1)])
    submitter.enable("held", enabled=False)
    running = submitter.submit("chaos", "5")
    await_start(trial, running)
    waiting = [submitter.submit("held", "0") for _ in range(10)]
    backup = run("pg_dump", "--clean", database)
    submitter.enable("held", enabled=True)
    for one in (running, *waiting):
        submitter.wait(one, PATIENCE_SECONDS)
    later = submitter.submit("chaos", "200")
    await_start(trial, later)

    older = "update public.scheduler set until = until - interval '10 minutes';"
    restore = f"lock table scheduler; lock table task; {backup} {older}"
    run("psql", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-", database, given=restore)
    submitter.enable("held", enabled=True)

    assert {submitter.wait(one, CLAIM_SECONDS / 2).state for one in (*waiting, running)} == {"succeeded"}
    assert "later submissions are lost" in submitter.rows("select * from audit where what = 'gap'")[0]["subject"]
    assert not proc.marked(f"RMQCLUSTER_TASK_ID={later}"), "what the database does not know is ended"
    trial.await_whole()


@pytest.mark.release
@pytest.mark.proves("T5", "T9")
def test_k34_a_task_outlasts_the_loss_of_all_brokers(trial: Trial, submitter: Tasks) -> None:
    """For longer than its lease; it may run only once, so giving its worker up would fail it."""
    task = submitter.submit("once", str(LEASE_SECONDS))
    await_start(trial, task)
    trial.kill(trial.brokers, LEASE_SECONDS)
    assert submitter.wait(task, PATIENCE_SECONDS).state == "succeeded"


@pytest.mark.release
@pytest.mark.proves("T12")
def test_k34_offers_that_a_worker_purges_or_drains_are_made_again(
    formed: Cluster, trial: Trial, submitter: Tasks
) -> None:
    """It costs a minute, and no try."""
    submitter.wait(submitter.submit("chaos", "0"), PATIENCE_SECONDS)  # so the leader counts on the workers
    proc.end([one for name in trial.workers for one in tasks.processes(trial.demo, name)], term_seconds=0)
    robbed = [submitter.submit("once", "0", priority=priority) for priority in ("normal", "low")]
    with formed.channel(1, "worker2", formed.secret("worker")) as channel:
        wait_until(lambda: channel.queue_purge("tasks.normal").method.message_count, 10, "an offer is purged")
        wait_until(lambda: drain(channel, "tasks.low_priority"), 10, "an offer is drained")
    trial.heal()
    assert {submitter.wait(one, CLAIM_SECONDS + 30).state for one in robbed} == {"succeeded"}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root mounts a small disk")
@pytest.mark.release
@pytest.mark.proves("T11")
def test_k34_a_worker_with_a_full_disk_takes_nothing(formed: Cluster, trial: Trial, submitter: Tasks) -> None:
    """It says so, and goes on when there is room."""
    disk = trial.demo.directory / "small"
    disk.mkdir()
    told = {"RMQCLUSTER_WORKER_TIER": "large", "RMQCLUSTER_TASKS_DIRECTORY": str(tasks.programs(trial.demo))}
    environment = {**os.environ, **formed.told("worker1", "worker"), **told, "TMPDIR": str(disk)}
    script = f"mount -t tmpfs -o size=16m none {disk} && exec {sys.executable} -m rmqcluster worker"
    worker = subprocess.Popen(["unshare", "--mount", "sh", "-c", script], env=environment)
    try:
        submitter.apply([Definition("large", "record", tier="large", retries=0)])
        assert submitter.wait(submitter.submit("large", "0"), PATIENCE_SECONDS).state == "succeeded"
        filler = Path(f"/proc/{worker.pid}/root{disk}/filler")
        filler.write_bytes(bytes(16 * 2**20))
        query = "select id from worker where slots = 0 and protections = %s"
        wait_until(lambda: submitter.rows(query, (DISK_FULL,)), 20, "it says that its disk is full")
        task = submitter.submit("large", "0")
        never(lambda: task in trial.record(), 3, "it runs on a full disk")
        filler.unlink()
        assert submitter.wait(task, PATIENCE_SECONDS).state == "succeeded"
    finally:
        worker.terminate()
        worker.wait(30)
