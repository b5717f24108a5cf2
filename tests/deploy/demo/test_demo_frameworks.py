"""The Django and the FastAPI example on a real demo, by the commands of the manual and of their READMEs."""

# ruff: noqa: F811 - fixtures
import re
import subprocess
import sys
from contextlib import closing
from uuid import uuid4

import pytest

from rmqcluster.deploy.demo import tasks
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.storage.database import connect
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until
from tests.support.frameworks_rig import (
    INSTALL_SECONDS,
    ROOT,
    ROUNDS,
    sentry,  # noqa: F401 - a fixture
    served,
)

MANUAL = (ROOT / "docs/django.md").read_text()


def test_the_manual_shows_the_task_of_the_fastapi_example():
    [(path, code)] = re.findall(r"^`([\w/]+\.\w+)`:\n\n```\w*\n(.*?)```", MANUAL, re.M | re.S)
    assert code == (ROOT / "tests/examples/notes" / path).read_text()


def await_failures(sentry, kind, count):
    """Those of the workers: the web server reports the TaskFailed that it gets."""

    def reported():
        raised = [event["exception"]["values"][-1] for event in sentry.events]
        # The scheduled forwarding of the outbox fails if the test kills its connection.
        return [one["type"] for one in raised if one["type"] != "TaskFailed" and "outbox" not in one["value"]]

    wait_until(lambda: len(reported()) >= count, PATIENCE_SECONDS, "Sentry has each failure")
    assert [name.rpartition(".")[2] for name in reported()] == [kind] * count


@pytest.fixture(scope="module")
def demo():
    with typed_demo(1) as running:
        yield running


def kill_connections(demo, database):
    """As a restart of PostgreSQL does. Returns how many there were."""
    with closing(connect(tasks.url(demo.state), "test")) as connection:
        query = "select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = %s"
        return len(connection.execute(query, (database,)).fetchall())


def failed_tries(demo, pattern):
    query = "select definition from attempt join task on id = task where attempt.error <> '' and definition ~ %s"
    with Tasks(tasks.url(demo.state)) as client:
        return sorted(row["definition"] for row in client.rows(query, (pattern,)))


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_first_django_task_runs(demo, tmp_path):
    """The commands of "A first task", with the tests' own packages in place of its `pip install`."""
    section = MANUAL.split("\n## ")[1]
    _install, start, enqueue = re.findall(r"^```\n(.*?)^```$", section, re.M | re.S)
    commands = f"""
        python() {{ {sys.executable} "$@"; }}
        django-admin() {{ python -m django "$@"; }}
        rmqcluster() {{ exec {sys.executable} -m rmqcluster "$@"; }}
    """
    environment = demo.environment | {"PYTHONPATH": str(ROOT)}
    log = tmp_path / "worker.log"

    def has_printed(text):
        assert worker.poll() is None, log.read_text()
        return text in log.read_text()

    with log.open("w") as output:
        options = {"cwd": tmp_path, "env": environment, "stdout": output, "stderr": output}
        with child_process(["bash", "-ec", commands + start], **options) as worker:
            wait_until(lambda: has_printed("\nready:"), INSTALL_SECONDS, "the development worker is ready")
            argv = ["bash", "-ec", commands + enqueue]
            subprocess.run(argv, cwd=tmp_path / "hello", env=environment, check=True, timeout=PATIENCE_SECONDS)
            wait_until(lambda: has_printed("Hello, Ada!"), PATIENCE_SECONDS, "the task has run")
            worker.terminate()
            worker.wait(PATIENCE_SECONDS)


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_django_example_runs(demo, sentry, tmp_path):
    with served(demo, "billing", sentry, tmp_path) as ask, Tasks(tasks.url(demo.state)) as client:

        def remind(invoice):
            reminder = ask(f"/invoices/{invoice}/remind", "-")["id"]
            client.wait(reminder, PATIENCE_SECONDS)
            return ask(f"/reminders/{reminder}")

        invoice, killed = ask("/invoices", "net=100.10")["id"], 0
        issued = {"gross": "119.12", "status": "issued"}
        wait_until(lambda: ask(f"/invoices/{invoice}") == issued, PATIENCE_SECONDS, "the task of on_commit has run")
        for _ in range(ROUNDS):
            killed += kill_connections(demo, "billing")
            assert ask(f"/invoices/{invoice}") == issued
            killed += kill_connections(demo, "billing")
            assert remind(invoice) == {"status": "SUCCESSFUL", "errors": []}
        assert killed >= ROUNDS

        for _ in range(ROUNDS):
            assert ask(f"/invoices/{uuid4()}") == 500
            assert remind(uuid4()) == {"status": "FAILED", "errors": ["billing.models.Invoice.DoesNotExist"]}
        await_failures(sentry, "DoesNotExist", 2 * ROUNDS)
        assert failed_tries(demo, "issue|gross|remind") == ["billing-tasks-remind"] * ROUNDS + ["gross"] * ROUNDS

        scheduled = "select from task where definition = 'mark_overdue' and state = 'succeeded'"
        wait_until(lambda: client.rows(scheduled), 60 + PATIENCE_SECONDS, "the schedule has run")


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_fastapi_example_runs(demo, sentry, tmp_path):
    with served(demo, "notes", sentry, tmp_path) as ask:
        note = ask("/notes", '"to be or not to be"', "application/json")
        for _ in range(ROUNDS):
            for _ in range(3):
                assert ask(f"/notes/{note}/summary") == {"note": note, "words": {"to": 2, "be": 2, "or": 1, "not": 1}}
            assert kill_connections(demo, "notes")
        assert [ask(f"/notes/{uuid4()}/summary") for _ in range(ROUNDS)] == [500] * ROUNDS
        await_failures(sentry, "DoNotRetry", ROUNDS)
        assert failed_tries(demo, "summarize") == ["summarize"] * ROUNDS
