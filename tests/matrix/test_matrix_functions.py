"""Row K17: function tasks come to a database that the first release with tasks has filled."""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqcluster.deploy.demo import app, layout, tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.storage.database import connect
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until
from tests.support.jobs import load_jobs
from tests.support.releases import checked_out

pytestmark = pytest.mark.timeout(600)
cluster_jobs = load_jobs("cluster_jobs")
WITH_TASKS = "8181eb3"
OLD_ACCOUNT, NEW = "worker3", ("scheduler", "worker1")
HISTORY = {"task": "number", "attempt": "task, number", "history": "number", "audit": "number", "definition": "name"}
CLIENT = """
import sys
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition
with Tasks(by="old") as tasks:
    tasks.apply([Definition("broken", "broken", retries=1, backoff_seconds=0)])
    for line in sys.stdin:
        name, count = line.split()
        ids = [tasks.submit(name, "Ada") for _ in range(int(count))]
        print(*sorted({tasks.wait(one, 60).state for one in ids}), flush=True)
"""


@contextmanager
def of_release(release, cluster, name, environment, *arguments):
    """A process that runs the release's code until the block ends."""
    log, given = cluster.demo.directory / f"old-{name}.log", {**environment, "PYTHONPATH": str(release)}
    with log.open("a") as file:
        output = subprocess.PIPE if name == "client" else file
        streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": file}
        with child_process([sys.executable, *arguments], env=given, cwd=release, **streams) as process:
            yield process
            assert process.poll() is None, f"the old {name} has exited"
    assert "Traceback" not in log.read_text()


def outcomes(client, name, count):
    print(name, count, file=client.stdin, flush=True)
    return client.stdout.readline().split()


def history(database):
    with connect(database, "test") as connection:
        return {
            name: connection.execute(f"select * from {name} order by {key}").fetchall() for name, key in HISTORY.items()
        }


@contextmanager
def without_tables():
    """One broker and PostgreSQL."""
    cluster = Cluster.formed(1)
    try:
        cluster.demo = tasks.start(cluster.demo, cluster.owner, print, names=())
        layout.write(tasks.programs(cluster.demo) / "broken", "#!/bin/sh\necho no >&2; exit 3\n", cluster.owner, 0o755)
        with connect(tasks.url(cluster.demo), "test") as connection:
            connection.execute("drop schema public cascade; create schema public")
        yield cluster
    except BaseException:
        for log in cluster.demo.directory.glob("*.log"):
            print(f"--- {log.name} ---", *layout.tail(log, 25), sep="\n")
        raise
    finally:
        cluster.close()


@pytest.mark.release
def test_k17_function_tasks_run_in_the_first_task_database(tmp_path):
    """Its history stays, and its definitions still run."""
    with checked_out(WITH_TASKS) as old, without_tables() as cluster:
        database = tasks.url(cluster.demo)
        of_scheduler = cluster.told("scheduler", "scheduler") | {"RMQCLUSTER_DATABASE_URL": database}
        of_worker = cluster.told(OLD_ACCOUNT, "worker")
        of_worker["RMQCLUSTER_TASKS_DIRECTORY"] = str(tasks.programs(cluster.demo))
        with (
            of_release(old, cluster, "worker", of_worker, "-m", "rmqcluster", "worker"),
            of_release(old, cluster, "scheduler", of_scheduler, "-m", "rmqcluster", "scheduler"),
        ):
            with connect(database, "test") as connection:
                query = "select to_regclass('task')"
                wait_until(lambda: connection.execute(query).fetchone()[0], PATIENCE_SECONDS, "it has made its tables")
            with of_release(old, cluster, "client", of_scheduler, "-c", CLIENT) as client:
                assert outcomes(client, "hello", 12) == ["succeeded"]
                assert outcomes(client, "broken", 1) == ["failed"]
        before = history(database)

        cluster.demo = tasks.start(cluster.demo, cluster.owner, print, ["scheduler"])
        after = history(database)
        assert {name: rows[: len(before[name])] for name, rows in after.items()} == before
        (tmp_path / "api_key").write_text("key")
        source = Path(cluster_jobs.__file__).parent
        cluster.demo = app.deploy(cluster.demo, cluster.owner, print, ["cluster_jobs"], source, tmp_path, NEW)
        with Tasks(database) as new:
            ids = new.map(cluster_jobs.square, range(100))
            assert new.wait(new.submit("hello", "Ada"), PATIENCE_SECONDS).state == "succeeded"
            assert new.gather(ids, timeout=PATIENCE_SECONDS) == [one**2 for one in range(100)]
            assert not new.rows("select from dead_letter")
