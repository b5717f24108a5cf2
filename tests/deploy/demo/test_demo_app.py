"""`app` and `env`: what is refused before anything changes, and the manual's example on a real demo."""

# ruff: noqa: F811 - fixtures
import json
import os
import re
import shutil
import stat
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import packages, state, tasks
from rmqcluster.deploy.demo.state import APP_ROLE, HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import connect
from tests.deploy.demo.app_rig import (
    JOBS,
    as_application,
    idle,  # noqa: F401 - a fixture
    result,
)
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until

ROOT = Path(__file__).parents[3]
SHOP = ROOT / "tests/examples/shop"
MORE = """

@task(retries=0)
def read(path):
    return open(path).read()


@task(retries=0)
def nap(seconds):
    __import__("time").sleep(seconds)
    return "rested"
"""
OPEN = "import sys, itsdangerous as i; print([i.URLSafeSerializer(sys.argv[1]).loads(one) for one in sys.argv[2:]])"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("files", "words", "said"),
    [
        ({"jobs.py": "import absent_module"}, "jobs", "No module named 'absent_module'"),
        ({"jobs.py": JOBS.format("retries=-1")}, "jobs", "retries: give"),
        ({"jobs.py": JOBS.format("secrets=['key']")}, "jobs", "job needs the secret key"),
        ({"jobs.py": ""}, "jobs.py", "give the name of its module, jobs"),
        ({}, "jobs", "there is no module jobs in {here} "),
        ({}, "shop/jobs", "like shop.jobs"),
        ({}, "jobs --secrets .", "holds the code"),
        ({"requirements.txt": "--no-index\nabsent"}, "jobs", "cannot be installed"),
        ({"vars": "A=1\nB"}, "jobs --env-file vars", "vars: line 2 is not NAME=value"),
        ({"vars": "A=1", ".rmqcluster-include": "vars"}, "jobs --env-file vars", "cannot be deployed as code too"),
        (
            {"vars": "A=long-enough", "jobs.py": "import os\nraise OSError(os.environ['A'], os.path.exists('vars'))"},
            "jobs --env-file vars",
            "[Errno ***] False",
        ),
    ],
)
def test_a_refusal_changes_nothing(idle, capsys, files, words, said):
    for name, text in files.items():
        Path(name).write_text(text)
    assert run(["--demo", "app", *words.split()]) != 0
    assert said.format(here=Path.cwd()) in capsys.readouterr().err
    assert (state.load(idle.directory), list(idle.app_directory().glob("*"))) == (idle, [])


@pytest.mark.ci
def test_workers_get_nothing_private(idle, capsys):
    for name in ("server.key", "secrets.toml", "notes.txt", "data.csv"):
        Path(name).touch()
    Path(".dockerignore").write_text("notes.txt")
    Path("jobs.py").write_text("import os\nraise ValueError([*sorted(os.listdir())])")
    assert run(["--demo", "app", "jobs"]) == 78
    said = capsys.readouterr()
    assert re.search(r"\[('__pycache__', )?'data.csv', 'jobs.py'\]", said.err)
    assert "left out (private keys): server.key" in said.out


def test_without_an_installer_it_says_how_to_get_one(idle, capsys, monkeypatch):
    monkeypatch.setattr(packages, "find_spec", lambda name: None)
    monkeypatch.setenv("PATH", "")
    Path("requirements.txt").write_text("itsdangerous")
    assert run(["--demo", "app", "jobs"]) != 0
    assert "needs pip or uv" in capsys.readouterr().err


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's workers run tasks as other users")
def test_a_python_that_tasks_cannot_read_is_refused(idle, capsys, monkeypatch, tmp_path):
    (tmp_path / "python").touch()
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    assert run(["--demo", "app", "jobs"]) == 1
    assert f"cannot read {tmp_path}/python" in capsys.readouterr().err


def test_a_wrong_drain_time_is_refused(idle, capsys, monkeypatch):
    monkeypatch.setenv("RMQCLUSTER_WORKER_DRAIN_SECONDS", "long")
    assert run(["--demo", "app", "jobs"]) == 78
    assert "RMQCLUSTER_WORKER_DRAIN_SECONDS" in capsys.readouterr().err


def test_a_demo_that_does_not_run_is_refused(idle, capsys):
    state.save(idle.with_node(replace(idle.node(1), supervisor=None)))
    assert run(["--demo", "app", "jobs"]) == 1
    assert "does not run" in capsys.readouterr().err


def test_env_prints_no_password_and_a_shell_finds_it(idle, capsys):
    assert run(["--demo", "env"]) == 0
    assert "RMQCLUSTER_DATABASE_URL is left out" in capsys.readouterr().err
    state.save(replace(idle, tasks={"postgres": state.ServiceState(5)}))
    assert run(["--demo", "env"]) == 0
    lines, password = capsys.readouterr().out, idle.secret_file(APP_ROLE).read_text().strip()
    script = f'{lines}echo "$RMQCLUSTER_DATABASE_URL"; cat "$RMQCLUSTER_PASSWORD_FILE"'
    shown = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert shown == [
        f"postgresql://app:{password}@{HOST}:5/postgres",
        idle.secret_file("application").read_text().strip(),
    ]
    assert password not in lines


def test_the_manual_shows_the_whole_example_and_it_is_short():
    files = {str(one.relative_to(SHOP)): one.read_text() for one in (*SHOP.glob("shop/*.py"), *SHOP.glob("*.txt"))}
    page = (ROOT / "docs/functions.md").read_text()
    assert dict(re.findall(r"^`([\w/]+\.(?:py|txt))`[^\n]*:\n\n```\w*\n(.*?)```", page, re.M | re.S)) == files
    assert sum(text.count("\n") for text in files.values()) <= 30


@contextmanager
def web_shop(demo, project, libraries):
    """A function that posts orders to the example's server."""
    [port] = free_ports(1, demo.state.ports())
    script = f'eval "$("$0" -m rmqcluster demo env)"; exec "$0" -m aiohttp.web -H {HOST} -P {port} shop.web:create_app'
    environment = demo.environment | {"PYTHONPATH": str(libraries)}

    def post(orders):
        with build_opener(ProxyHandler({})).open(
            f"http://{HOST}:{port}/links", json.dumps(orders).encode(), 120
        ) as got:
            return json.load(got)

    with child_process(["sh", "-c", script, sys.executable], cwd=project, env=environment):
        assert Retry(PATIENCE_SECONDS, 0.2, (OSError,)).call(lambda: post([])) == []
        yield post


def orders_of(links, key, libraries):
    tokens = [link.rpartition("/")[2] for link in links]
    environment = {"PYTHONPATH": str(libraries)}
    return json.loads(subprocess.check_output([sys.executable, "-c", OPEN, key, *tokens], env=environment))


@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_example_runs_and_follows_every_change(tmp_path):
    """From a directory that only its owner can enter, into a demo that has no tasks yet."""
    project, libraries = shutil.copytree(SHOP, tmp_path / "project"), tmp_path / "libraries"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", libraries]
    subprocess.run([*pip, "-r", project / "requirements.txt", "aiohttp"], check=True)
    with (project / "requirements.txt").open("a") as file:
        file.write("rmqcluster[tasks]>=0.4\n")
    (project / "keys").mkdir()
    (project / "keys/api_key").write_text("first\n")
    (project / ".env").write_text("PRIVATE=1\n")
    for path in (project, *project.rglob("*")):
        path.chmod(stat.S_IMODE(path.stat().st_mode) & 0o700)
    with typed_demo(1) as demo:
        demo.cwd = project
        demo.environment["RMQCLUSTER_WORKER_DRAIN_SECONDS"] = "2m"
        assert "the workers run download_link" in demo.run("--demo", "app", "shop.jobs", "--secrets", "keys")
        del demo.environment["RMQCLUSTER_WORKER_DRAIN_SECONDS"]
        with web_shop(demo, project, libraries) as post:
            assert orders_of(post(list(range(200))), "first", libraries) == list(range(200))

            jobs = project / "shop/jobs.py"
            edited = jobs.read_text().replace("/download/", "/get/") + MORE
            jobs.write_text(edited + "1 / 0\n")
            before = demo.state
            assert f'{jobs}", line' in demo.run("--demo", "app", "shop.jobs", code=78)
            assert (demo.state, "/download/" in post([1])[0]) == (before, True)

            jobs.write_text(edited)
            (project / "keys/api_key").write_text("second\n")
            assert "installing" not in demo.run("--demo", "app", "shop.jobs")
            links = post([7])
            assert ("/get/" in links[0], orders_of(links, "second", libraries)) == (True, [7])

        copy = demo.state.app_directory() / demo.state.app.revision
        assert sorted(os.listdir(copy / "code")) == ["requirements.txt", "shop"]
        assert len(os.listdir(demo.state.app_directory())) == 2
        if os.geteuid() == 0:
            assert "PermissionError" in result(demo, "read", str(copy / "secrets/api_key")).error

        with Tasks(as_application(demo)) as client:
            nap = client.submit("nap", "[12]")  # longer than workers drain by default
            wait_until(lambda: client.outcome(nap).state == "running", PATIENCE_SECONDS, "it runs")
        assert "up to 120 s" in demo.run("--demo", "up", "--no-tasks")
        demo.state.secret_file(APP_ROLE).unlink()  # as in a demo of an earlier release
        demo.run("--demo", "up", "--tasks")
        with Tasks(as_application(demo)) as client:
            assert client.result(nap, PATIENCE_SECONDS) == "rested"

        old = as_application(demo)
        plan = demo.run("--demo", "rotate", "--all", "--plan")
        assert re.findall(r"(POSTGRES\w+): changed", plan) == ["POSTGRES_PASS", "POSTGRES_APP_PASS"]
        demo.run("--demo", "rotate", "POSTGRES_APP_PASS", "POSTGRES_PASS", "--yes")
        with pytest.raises(DatabaseUnavailable, match="password authentication failed"):
            connect(old, "test")
        assert result(demo, "download_link", 1).state == "succeeded"
        jobs.write_text(edited + '\n@task(schedule="0 0 1 1 *")\ndef yearly(): pass\n')
        demo.run("--demo", "app", "shop.jobs")
        shutil.copy(SHOP / "shop/jobs.py", jobs)
        with Tasks(tasks.url(demo.state)) as client:
            client.apply([Definition("executable", "hello", schedule="0 0 1 1 *")])
            client.apply([replace(client.definition("nap"), schedule="0 0 1 1 *")])
        said = demo.run("--demo", "app", "shop.jobs")
        assert re.findall(r"(\w+) is in none", said) == ["nap", "read"]
        assert re.findall(r"To stop its schedule: .* (\w+)", said) == ["nap"]
        assert re.findall(r"(\w+): removed from this project, so its schedule", said) == ["yearly"]
        assert demo.json("--demo", "up", "--plan")["steps"] == []
