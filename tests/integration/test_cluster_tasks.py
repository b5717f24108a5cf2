"""Tasks on a real cluster, with a real PostgreSQL, two schedulers and two workers."""

import json
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path
from unittest.mock import Mock

import pika
import pytest

from rmqcluster.base.process.procfs import identify
from rmqcluster.base.timed_http import ask
from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import app, proc, tasks
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks import TaskFailed
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import TaskClaim, Ticket, encode
from rmqcluster.tasks.scheduling.metrics import served
from tests.chaos.tasks import PROCESSES, Trial
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until
from tests.support.jobs import JOBS_DIRECTORY, load_jobs

cluster_jobs = load_jobs("cluster_jobs")
LOAD_SECONDS = 20.0
API_KEY = "canary-of-the-api-key"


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


@pytest.fixture
def caller(formed: Cluster, trial: Trial, tmp_path: Path) -> Iterator[Tasks]:
    """With the role of applications, and workers that have `cluster_jobs`."""
    if trial.demo.app is None:
        (tmp_path / "api_key").write_text(f"{API_KEY}\n")
        trial.demo = app.deploy(trial.demo, formed.owner, print, ["cluster_jobs"], JOBS_DIRECTORY, tmp_path)
    with Tasks(tasks.url_as(trial.demo, tasks.APP_USER, formed.secret("postgres-app"))) as found:
        yield found


def command(trial: Trial, *arguments: str, payload: str = "") -> tuple[int, str]:
    """`rmqcluster task …`, as an operator of this database types it."""
    environment = {"RMQCLUSTER_DATABASE_URL": tasks.database(trial.demo.directory), "PYTHONPATH": ":".join(sys.path)}
    argv = [sys.executable, "-m", "rmqcluster", "task", *arguments]
    done = subprocess.run(argv, env=environment, input=payload, capture_output=True, text=True, timeout=90, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.ci
def test_an_operator_follows_a_task(trial: Trial) -> None:
    """Submitted, shown with its history, explained, cancelled while it runs, tried again."""
    assert command(trial, "submit", "hello", "--payload", "-", "--wait", payload="Ada\n")[1].startswith("Hello, Ada!")
    code, said = command(trial, "submit", "nothing")
    assert (code, "there are: " in said) == (64, True)

    running = command(trial, "submit", "chaos", "--payload", str(ENDLESS_SECONDS))[1].strip()
    wait_until(lambda: "running" in command(trial, "explain", running)[1], PATIENCE_SECONDS, "it runs")
    assert command(trial, "cancel", running) == (0, "cancelled\n")
    code, said = command(trial, "show", running)
    assert [line.split()[1] for line in said.splitlines() if "try " in line] == [
        "waiting", "dispatched", "running", "cancelled",
    ]  # fmt: skip
    assert "cancelled by" in command(trial, "explain", running)[1]
    again = command(trial, "retry", running)[1].strip()
    assert command(trial, "cancel", again)[0] == 0
    assert command(trial, "cancel", again)[0] == 1

    rows = json.loads(command(trial, "list", "--json", "--state", "cancelled")[1])
    assert {row["id"] for row in rows} >= {running, again}
    assert "worker1" in command(trial, "workers")[1]
    assert "hello" in command(trial, "definitions", "list")[1]
    assert {"leads", "cancelled"} <= {row["what"] for row in json.loads(command(trial, "audit", "--json")[1])}


@pytest.mark.slow
@pytest.mark.alone
def test_a_running_task_is_cancelled_at_once(trial: Trial, submitter: Tasks) -> None:
    """The scheduler has a second for it; the rest is for the command to start."""
    task = submitter.submit("chaos", str(ENDLESS_SECONDS))
    wait_until(lambda: submitter.outcome(task).state == "running", PATIENCE_SECONDS, "it runs")
    began = time.monotonic()
    assert command(trial, "cancel", task) == (0, "cancelled\n")
    assert time.monotonic() - began < 5


def test_json_does_not_mean_yes(trial: Trial, submitter: Tasks) -> None:
    """Definitions are applied only when that was confirmed."""
    code, said = command(trial, "definitions", "apply", "--json", "-", payload='[unasked]\nrun = "hello"')
    assert (code != 0, "unasked: new" in said) == (True, True)
    assert not submitter.rows("select name from definition where name = 'unasked'")


def test_the_clock_of_a_submitter_does_not_count(trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is ten minutes behind: a deadline in a minute has not passed."""
    behind = Mock(now=lambda zone: datetime.now(zone) - timedelta(minutes=10))
    monkeypatch.setattr("rmqcluster.cli.durations.datetime", behind)
    monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", tasks.database(trial.demo.directory))
    assert run(["task", "submit", "hello", "--deadline", "+60", "--wait"]) == 0


def test_the_same_key_is_the_same_task(submitter: Tasks) -> None:
    """Whoever did not get an answer asks again; another payload under the same key is a mistake."""
    first = submitter.submit("hello", "Ada", key="order 7")
    assert submitter.submit("hello", "Ada", key="order 7") == first
    with pytest.raises(OperationRefused, match="with another payload"):
        submitter.submit("hello", "Bob", key="order 7")


def test_limits_of_a_definition_hold(trial: Trial, submitter: Tasks) -> None:
    """So many at once, and so many a minute; a disabled one waits, and says why."""
    submitter.apply(
        [Definition("single", "record", most_at_once=1), Definition("seldom", "record", most_per_minute=30)]
    )
    began = time.monotonic()
    found = [submitter.submit("single", "0.5") for _ in range(3)]
    for one in found:
        submitter.wait(one, PATIENCE_SECONDS)
    assert time.monotonic() - began > 1.5
    began = time.monotonic()
    for one in [submitter.submit("seldom", "0") for _ in range(3)]:
        submitter.wait(one, PATIENCE_SECONDS)
    assert time.monotonic() - began > 3.0

    submitter.enable("seldom", enabled=False)
    waiting = submitter.submit("seldom", "0")
    assert "disabled" in submitter.explain(waiting)
    submitter.enable("seldom", enabled=True)
    assert submitter.wait(waiting, PATIENCE_SECONDS).state == "succeeded"


def test_a_schedule_is_kept(submitter: Tasks) -> None:
    """A run that was missed is made up for once."""
    submitter.apply([Definition("hourly", "hello", schedule="0 * * * *")])
    submitter.rows("update definition set next_run = now() - interval '3 hours' where name = 'hourly' returning name")
    query = "select state from task where definition = 'hourly'"
    wait_until(lambda: submitter.rows(query) == [{"state": "succeeded"}], PATIENCE_SECONDS, "it has run once")


def test_a_scheduler_tells_prometheus_of_tasks_and_workers(trial: Trial, submitter: Tasks) -> None:
    """Of those that wait on purpose none is called old; who leads is told by that one alone."""
    submitter.apply([Definition("later", "record")])
    submitter.enable("later", enabled=False)
    waiting = submitter.submit("later", "0")
    port, leader = free_ports(1)[0], submitter.rows("select leader from scheduler")[0]["leader"]
    for me in (leader, "another"):
        with served(tasks.database(trial.demo.directory), me, (HOST, port)):
            status, body = ask(HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS), "GET", "/metrics")
        lines = body.decode().splitlines()
        assert (status, f"rmqcluster_scheduler_leads {float(me == leader)}" in lines) == (200, True)
        assert {"rmqcluster_tasks_waiting 1.0", 'rmqcluster_workers{tier="small"} 2.0'} <= set(lines)
        assert not [line for line in lines if line.startswith("rmqcluster_tasks_oldest_seconds")]
    submitter.enable("later", enabled=True)
    assert submitter.wait(waiting, PATIENCE_SECONDS).state == "succeeded"


def test_functions_are_mapped_and_gathered(caller: Tasks) -> None:
    """Plain and async ones, in the order of their inputs."""
    assert caller.gather(caller.map(cluster_jobs.square, range(30)), timeout=60) == [one**2 for one in range(30)]
    assert caller.result(caller.submit(cluster_jobs.greet, "Ada", ending="?"), 60) == {"words": "Hello, Ada?"}


def test_a_failure_reaches_the_caller_with_its_traceback(caller: Tasks) -> None:
    with pytest.raises(TaskFailed) as failure:
        caller.result(caller.submit(cluster_jobs.fail, "no stock"), 60)
    assert (failure.value.type, failure.value.message) == ("LookupError", "no stock")
    assert "raise LookupError(words)" in failure.value.traceback


def test_a_cancelled_function_is_ended(caller: Tasks, trial: Trial) -> None:
    """Its slot runs the next one."""
    notes = trial.demo.directory / "pid.log"
    notes.touch()
    notes.chmod(0o666)
    task = caller.submit(cluster_jobs.linger, str(notes))
    process = identify(int(wait_until(notes.read_text, PATIENCE_SECONDS, "it runs")))
    caller.cancel(task)
    assert caller.wait(task, PATIENCE_SECONDS).state == "cancelled"
    wait_until(lambda: not process.is_alive(), PATIENCE_SECONDS, "its process has ended")
    assert caller.gather(caller.map(cluster_jobs.square, [2] * 10), timeout=60) == [4] * 10
    [run] = wait_until(lambda: caller.look(task)["attempts_without_result"], PATIENCE_SECONDS, "its log is kept")
    assert (run["log"], run["error"].startswith("cancelled by")) == ("lingering\n", True)


@pytest.mark.slow
def test_the_log_of_a_hung_function_is_shown(caller: Tasks, trial: Trial) -> None:
    task = caller.submit(cluster_jobs.linger, "notes")
    wait_until(lambda: "lingering" in command(trial, "logs", task)[1], PATIENCE_SECONDS, "its log")
    assert "still running" in command(trial, "logs", task)[1]
    caller.cancel(task)


@pytest.mark.slow
def test_tasks_that_wait_for_subtasks_in_every_slot_all_end(caller: Tasks) -> None:
    """More of them wait for a slot, and are older than the subtasks."""
    [row] = caller.rows("select sum(slots) as slots from worker where seen_at > now() - interval '5 seconds'")
    numbers = range(row["slots"] + 2)
    parents = caller.map(cluster_jobs.square_by_subtask, numbers)
    assert caller.gather(parents, timeout=90) == [number**2 for number in numbers]
    errors = [attempt["error"] for parent in parents for attempt in caller.look(parent)["attempts"]]
    assert {error.partition(":")[0].rpartition(".")[2] for error in errors} == {"", "Deadlock"}


def test_a_changed_definition_holds_for_the_very_next_submission(caller: Tasks, submitter: Tasks) -> None:
    before = submitter.definition("variable")
    for value in "abcde":
        submitter.apply([replace(before, environment={"MODE": value})])
        assert caller.result(caller.submit(cluster_jobs.variable, "MODE"), 60) == value


def test_a_secret_reaches_its_task_alone_and_no_table(caller: Tasks, trial: Trial) -> None:
    assert caller.result(caller.submit(cluster_jobs.reversed_key), 60) == API_KEY[::-1]
    assert caller.gather(caller.map(cluster_jobs.variable, ["API_KEY"] * 8), timeout=60) == [None] * 8
    dump = subprocess.run(["pg_dump", tasks.url(trial.demo)], capture_output=True, text=True, check=True).stdout
    assert API_KEY[::-1].encode().hex() in dump
    assert API_KEY not in dump
    assert API_KEY.encode().hex() not in dump


@pytest.mark.slow
def test_what_workers_and_strangers_say_is_checked(formed: Cluster, trial: Trial, submitter: Tasks) -> None:
    """A worker's account forges and spoils what it can: tasks end all the same, and only once."""
    trial.submit(0.5)  # meanwhile the scheduler buries what other tests have left in `dlq`
    [earlier] = submitter.rows("select coalesce(max(number), 0) as last from dead_letter")
    new = f"select body, routing_key from dead_letter where number > {earlier['last']} order by number"
    with formed.channel(1, "worker2", formed.secret("worker")) as channel:
        for kind, body in (
            ("result", b"{"),
            ("claim", b"{}"),
            ("marker", b'{"token":"x"}'),
            ("x", b"\xff"),
            (None, b""),
        ):
            properties = pika.BasicProperties(type=kind, user_id="worker2", reply_to="dlq")
            channel.basic_publish("results.topic", "scheduler.x", body, properties)
        claim = encode(TaskClaim("forger", Ticket("guessed", 1, "guessed"), 0.0))
        for reply_to in (b"\xff", "amq.rabbitmq.reply-to.nobody.there"):
            properties = pika.BasicProperties(type="claim", user_id="worker2", reply_to=reply_to)
            channel.basic_publish("results.topic", "scheduler.claim", claim, properties)
        trial.submit(2.0)
    with formed.channel(1) as channel:
        channel.basic_publish("tasks.direct", "normal", b"from elsewhere")
    letters = wait_until(lambda: submitter.rows(new), 60, "the stranger is buried")
    assert (letters[0]["body"], letters[0]["routing_key"]) == (b"from elsewhere", "normal")
    trial.await_ends()
    assert trial.account().problems == []
    query = "select at from audit where actor = 'worker2' and subject like '%%no worker says that'"
    wait_until(lambda: submitter.rows(query), 30, "the audit trail names the account")
    trial.await_whole()


@pytest.mark.release
@pytest.mark.proves("T1", "T2", "T5", "T9")
def test_every_task_ends_once_through_the_loss_of_each_process(formed: Cluster, trial: Trial) -> None:
    """Schedulers, workers and PostgreSQL are killed under load, and a member of the cluster."""
    for name in PROCESSES:
        trial.submit(1.0)
        proc.end(tasks.processes(trial.demo, name), term_seconds=0)
        trial.submit(1.0)
        trial.heal()
    formed.kill(2)
    trial.submit(2.0)
    formed.start(2)
    trial.await_ends()
    account = trial.account()
    assert account.problems == []
    assert account.counts["succeeded"] > 50
