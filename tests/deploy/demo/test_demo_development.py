"""The development worker, and workers that come back after a failed deploy."""

import os
import signal
import sqlite3
import sys
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from rmqcluster.base.process.procfs import ProcessId, myself
from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import app, layout, proc, state, tasks
from rmqcluster.deploy.demo.development import DevelopmentWorker
from rmqcluster.deploy.demo.edits import EditWatcher
from rmqcluster.deploy.demo.state import DemoApp, ServiceState
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks import Tasks
from tests.deploy.demo.app_rig import as_application, idle, result  # noqa: F401
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

JOBS = """
import os, sys
from rmqcluster.tasks import task

@task(retries=0, wall_seconds=600)
def version():
    return "first"

@task(retries=0)
def surroundings():
    return [os.getuid(), os.getcwd(), sys.executable, os.environ["HOME"], os.environ["OF_THE_SHELL"]]

@task(retries=0, wall_seconds=900)
def read(path):
    return open(path).read()
"""
SCHEDULED = '@task(schedule="0 3 1 1 *")\ndef yearly(): pass\n'
LOAD_SECONDS = 180


@pytest.mark.parametrize(
    ("name", "reloads"),
    [
        *((name, True) for name in ("jobs.py", "shop/templates/a/mail.txt", "shop/media/tasks.py", "vars", "keys/a")),
        *((name, False) for name in ("db.sqlite3", "db.sqlite3-wal", "media/documents/a.py", "uploads/a.html")),
        *((name, False) for name in (".demo/a.py", "env/lib/a.py", "__pycache__/jobs.pyc", ".#jobs.py")),
    ],
)
def test_only_edits_reload(tmp_path, name, reloads):
    def touch(name):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()

    touch("env/pyvenv.cfg")
    touch("shop/media/__init__.py")
    watcher = EditWatcher(DemoApp((), "", str(tmp_path), str(tmp_path / "keys"), env_file=str(tmp_path / "vars")))
    for change in (lambda: touch(name), lambda: (tmp_path / name).write_text("1"), (tmp_path / name).unlink):
        change()
        assert (watcher.take_edited(), watcher.take_edited()) == ([tmp_path / name] * reloads, [])


def test_workers_are_missed_unless_a_development_worker_lives(idle, capsys):  # noqa: F811
    runs, ended = ServiceState(0, myself()), ServiceState(0)
    demo = replace(idle, tasks={"postgres": runs, "scheduler": runs, "worker1": ended, "worker2": ended})
    assert tasks.stopped(demo) == tasks.stopped(replace(demo, development_worker=ProcessId(1, -1))) == tasks.WORKERS
    assert tasks.stopped(idle) == tasks.stopped(replace(demo, tasks_stopped=True)) == ()
    state.save(replace(demo, development_worker=myself()))
    assert tasks.missing(state.load(demo.directory)) == []
    assert run(["--demo", "app", "jobs"]) == 1
    assert "a development worker runs" in capsys.readouterr().err


def test_status_shows_a_project_that_does_not_load(idle, monkeypatch, capsys):  # noqa: F811
    def is_shown(process):
        state.save(replace(idle, tasks={"postgres": ServiceState(0, myself())}, development_worker=process))
        run(["--demo", "status", "--json"])
        return "does not load" in capsys.readouterr().out

    worker = DevelopmentWorker(idle, DemoApp(("jobs",), "", ".", ""), print, print)
    monkeypatch.setattr(worker, "_load", Mock(side_effect=[ConfigurationError("SyntaxError"), ["ready"]]))
    worker._reload()
    assert (is_shown(myself()), is_shown(ProcessId(1, -1))) == (True, False)
    worker._reload()
    assert not is_shown(myself())


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("dev jobs", "works only on the demo"),
        ("dev --stack fog jobs", "works only on the demo"),
        ("--demo dev", "no module is named"),
        ("--demo dev jobs", "there is no module jobs"),
    ],
)
def test_a_refused_development_worker_starts_nothing(tmp_path, monkeypatch, capsys, words, said):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv(layout.DIRECTORY_VARIABLE, raising=False)
    assert run(words.split()) != 0
    assert (said in capsys.readouterr().err, list(tmp_path.iterdir())) == (True, [])


def test_a_deploy_warns_of_sqlite(idle, capsys):  # noqa: F811
    for name in ("db.sqlite3", "copied.db"):
        with closing(sqlite3.connect(name)) as database:
            database.execute("create table page (title)")
    Path("Thumbs.db").write_text("other")
    Path(".rmqcluster-include").write_text("copied.db")
    run(["--demo", "app", "jobs"])
    copied, ignored = (line for line in capsys.readouterr().out.splitlines() if line.endswith("--demo dev"))
    assert "copied.db is a SQLite database, and the workers get a copy" in copied
    assert "db.sqlite3 is a SQLite database, and the workers do not get it" in ignored


def answer(demo, name):
    with Tasks(as_application(demo)) as client:
        return client.result(client.submit(name), PATIENCE_SECONDS)


def missed(demo):
    return [reason for reason in demo.json("--demo", "status")["reasons"] if reason.startswith("not running")]


@contextmanager
def developing(demo):
    """The process, and a function that waits for the next time that it prints a text."""
    with demo.running("--demo", "dev", "jobs") as (process, output):
        position = 0

        def await_output(text):
            nonlocal position
            wait_until(lambda: process.poll() is not None or text in output()[position:], LOAD_SECONDS, text)
            position = output().index(text, position) + len(text)

        await_output("ready:")
        yield process, await_output


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_development_worker_runs_in_place_reloads_and_gives_its_place_back(tmp_path):
    jobs, gate = tmp_path / "jobs.py", tmp_path / "gate"
    jobs.write_text(JOBS + SCHEDULED)
    os.mkfifo(gate)
    with typed_demo(1) as demo:
        demo.cwd = tmp_path
        demo.environment |= {"OF_THE_SHELL": "exported", "RMQCLUSTER_WORKER_DRAIN_SECONDS": "0"}
        with developing(demo) as (_, await_output), Tasks(as_application(demo)) as client:
            mine = [os.getuid(), str(tmp_path), sys.executable, os.environ["HOME"], "exported"]
            assert (answer(demo, "surroundings"), missed(demo)) == (mine, [])
            assert demo.json("--demo", "up", "--plan")["steps"] == []
            assert result(demo, "read", "absent").state == "failed"
            await_output(f'  |   File "{jobs}", line')

            running = client.submit("read", '["gate"]')
            await_output(f"{running} started")
            jobs.write_text("def broken(:")
            await_output("SyntaxError")
            assert "does not load" in demo.run("--demo", "status", code=1)
            waiting = client.submit("version")
            jobs.write_text(JOBS.replace("first", "later"))
            await_output("yearly: removed from this project, so its schedule")
            assert client.result(waiting, PATIENCE_SECONDS) == "later"
            gate.write_text("survived")
            assert client.result(running, PATIENCE_SECONDS) == "survived"
            await_output(f"{running} succeeded")
        wait_until(lambda: not proc.marked("OF_THE_SHELL=exported"), PATIENCE_SECONDS, "its slots end after SIGKILL")
        assert missed(demo) == ["not running: worker1, worker2"]

        with developing(demo) as (process, _):
            process.send_signal(signal.SIGINT)
            assert (process.wait(LOAD_SECONDS), tasks.missing(demo.state)) == (0, [])
        with developing(demo) as (process, _):
            assert not tasks.processes(demo.state, "worker1")
            assert answer(demo, "version") == "later"
            demo.run("--demo", "down", "--yes")
            assert (process.poll(), tasks.processes(demo.state)) == (0, [])
        with developing(demo):
            assert answer(demo, "version") == "later"


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_failed_deploy_leaves_running_workers_and_status_misses_stopped_ones(tmp_path, monkeypatch):
    jobs, variables = tmp_path / "jobs.py", tmp_path / "vars"
    jobs.write_text(JOBS + SCHEDULED + "os.environ['NEEDED']")
    variables.write_text("NEEDED=1")
    with typed_demo(1) as demo:
        demo.cwd = tmp_path
        demo.run("--demo", "app", "jobs", "--env-file", "vars")
        later = JOBS.replace("first", "later").replace("600", "700")
        jobs.write_text(later + "assert 'print' in sys.argv, 'only the check imports this'")
        assert "only the check imports this" in demo.run("--demo", "app", "jobs", code=69)
        assert (tasks.missing(demo.state), answer(demo, "version")) == ([], "first")
        with Tasks(as_application(demo)) as client:
            assert client.definition("version").wall_seconds == 600
            assert client.definition("yearly").schedule

        jobs.write_text(later)
        monkeypatch.setattr(Tasks, "deploy", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            app.deploy(demo.state, layout.find_owner(), print, ["jobs"], tmp_path)
        assert (tasks.missing(demo.state), answer(demo, "version")) == ([], "first")

        before = demo.state.tasks
        variables.write_text("")
        assert "KeyError: 'NEEDED'" in demo.run("--demo", "up", code=78)
        assert (demo.state.tasks, tasks.missing(demo.state)) == (before, [])
        variables.write_text("NEEDED=1")

        proc.end(tasks.processes(demo.state, "worker2"), term_seconds=0)
        assert "not running: worker2" in demo.run("--demo", "status", code=1)
        assert "HEALTHY" in demo.run("--demo", "up")
