"""Row K17: a running cluster of an earlier release is updated member by member, under load."""

import os
import random
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest

from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import acts, layout, proc, state, tasks, tcp_ports
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from tests.chaos.load import SCHEDULERS
from tests.chaos.tasks import Trial
from tests.matrix.update_rig import WITH_TASKS, WITHOUT_GENERATIONS, announcements
from tests.support.clusters.cluster import FAST, Cluster
from tests.support.clusters.scene import goes_on, identity, publish, take
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.traffic import counted
from tests.support.releases import ROOT, checked_out, python

pytestmark = pytest.mark.timeout(1200)
FORM = """
from pathlib import Path
from rmqcluster.demo import acts, layout, {ports} as ports
ports.FIRST_PORT, ports.LAST_PORT = {first}, {last}
place, owner = Path({directory!r}), layout.find_owner()
acts.create(place, 3, owner, {settings!r})
demo = acts.up(place, 3, print)
"""
START_TASKS = f"""
from rmqcluster.demo import tasks
tasks.start(demo, owner, print, {(*SCHEDULERS, *tasks.WORKERS)!r})
"""
PUBLISH = """
import sys
from rmqcluster.client import Publisher, declare_queue
declare_queue("app1.orders")
with Publisher() as publisher:
    publisher.publish("app1.orders", "", sys.argv[1]).result()
"""
CONSUME = """
from rmqcluster.client import Consumer
with Consumer("app1.orders") as consumer:
    for _ in range(3):
        delivery = consumer.get(timeout=60)
        print(delivery.body.decode())
        delivery.ack()
"""


def test_k17_members_without_generations_are_updated_one_by_one() -> None:
    """Old and new members are one cluster, and no confirmed message is lost."""
    with checked_out(WITHOUT_GENERATIONS) as old, formed_by(old, FORM, "ports") as cluster:
        before = identity(cluster)
        assert not any("generation" in said for said in announcements(cluster))
        publish(cluster, 1, b"from before")
        with counted(cluster.servers()) as ledger:
            for number in cluster.numbers:
                update_member(cluster, number, old)
                goes_on(ledger, PATIENCE_SECONDS)
        assert identity(cluster) == before
        assert all("generation" in said for said in announcements(cluster))
        assert set(take(cluster, 2, 1)) == {b"from before"}


def test_k17_members_schedulers_and_workers_are_updated_one_by_one() -> None:
    """No confirmed message is lost, every task ends once, and the release's own programs keep working."""
    with checked_out(WITH_TASKS) as old, formed_by(old, FORM + START_TASKS, "tcp_ports") as cluster:
        before, database = identity(cluster), tasks.database(cluster.demo.directory)
        old_task = ("-m", "rmqcluster", "task", "submit", "hello", "--payload", "Ada", "--wait")
        python(old, cluster.told(), "-c", PUBLISH, "before")
        trial = Trial(cluster.demo, cluster.owner, random.Random(1), print)
        with Tasks(database, by="test") as submitter:
            submitter.apply([Definition("later", "hello")])
            submitter.enable("later", enabled=False)
            waiting = submitter.submit("later", "Bob")
            with counted(cluster.servers()) as ledger, submitting(trial):
                # A new worker meets old schedulers, then an old worker meets new ones.
                for number, services in ((1, ["worker1"]), (2, SCHEDULERS), (3, ["worker2"])):
                    update_member(cluster, number, old)
                    goes_on(ledger, PATIENCE_SECONDS)
                    for name in services:
                        update_service(cluster, trial, name, old)
                    await_work_by_all(submitter)
                    for release in (old, ROOT):  # what `swarm up` waits for between two members
                        python(release, cluster.environment(number), "-m", "rmqcluster", "wait", "--whole")
            submitter.enable("later", enabled=True)
            assert submitter.wait(waiting, PATIENCE_SECONDS).state == "succeeded"
        trial.await_ends()
        assert trial.account().problems == []
        trial.await_whole()
        assert identity(cluster) == before
        wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", PATIENCE_SECONDS, "it is healthy")
        assert not [number for number in cluster.numbers if cluster.logged(number, "rmqcluster bug")]

        python(ROOT, cluster.told(), "-c", PUBLISH, "new")
        python(old, cluster.told(), "-c", PUBLISH, "old")
        assert python(old, cluster.told(), "-c", CONSUME).split() == ["before", "new", "old"]
        assert "Hello, Ada!" in python(old, {"RMQCLUSTER_DATABASE_URL": database}, *old_task)


@contextmanager
def formed_by(release: Path, program: str, ports_module: str) -> Iterator[Cluster]:
    """A cluster whose files, records and processes all come from that release."""
    cluster = Cluster()
    directory = cluster.demo.directory
    try:
        acts.down(directory, print)
        ports = {"ports": ports_module, "first": tcp_ports.FIRST_PORT, "last": tcp_ports.LAST_PORT}
        try:
            python(release, os.environ, "-c", program.format(directory=str(directory), settings=FAST, **ports))
        finally:
            cluster.demo = replace(state.load(directory), rabbitmq_directory=cluster.demo.rabbitmq_directory)
        for name in ("rabbitmq.conf", "definitions.json"):  # an update brings them; a member reads them as it starts
            layout.write(directory / name, layout.shipped(name), cluster.owner)
        yield cluster
    except BaseException:
        print(cluster.describe(), cluster.status(1))
        for log in directory.glob("*.log"):
            print(f"--- {log.name} ---", *layout.tail(log), sep="\n")
        raise
    finally:
        cluster.close()


def stop(process, release: Path) -> None:
    assert f"PYTHONPATH={release}".encode() in read_file(process.pid, "environ") or os.geteuid() != 0
    proc.send([process], signal.SIGTERM)
    assert not proc.wait_gone([process], PATIENCE_SECONDS)


def update_member(cluster: Cluster, number: int, old: Path) -> None:
    stop(cluster.demo.node(number).supervisor, old)
    assert not cluster.has_broker(number)
    cluster.start(number)
    cluster.await_members()


def update_service(cluster: Cluster, trial: Trial, name: str, old: Path) -> None:
    stop(cluster.demo.tasks[name].process, old)
    trial.demo = cluster.demo
    trial.heal()
    cluster.demo = trial.demo


def await_work_by_all(submitter: Tasks) -> None:
    """Until each worker has finished a task that was submitted from now on."""
    query, since = "select distinct worker from task where state = 'succeeded' and submitted_at > %s", submitter.now()

    def all_worked() -> bool:
        time.sleep(0.5)
        return len(submitter.rows(query, (since,))) >= len(tasks.WORKERS)

    wait_until(all_worked, PATIENCE_SECONDS, "every worker finishes a task")


@contextmanager
def submitting(trial: Trial) -> Iterator[None]:
    """A few tasks a second, so that no backlog grows on a slow machine."""
    done = Event()

    def submit() -> None:
        while not done.wait(1.0):
            trial.submit(0.15)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(submit)
        try:
            yield
        finally:
            done.set()
    running.result()
