"""The Django project `ledger`, with a uv.lock and an ignored database, on a Swarm of one host."""

import json
import shutil
import sqlite3
import subprocess
import sys
import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.app_image import FOLLOWS_GIT_LABEL
from rmqcluster.deploy.swarm.deploy.inside import postgres_tool
from tests.support.common import wait_until
from tests.support.locked_projects import copy_locked
from tests.support.swarm import engine_suite
from tests.support.swarm.images import PROJECT
from tests.support.swarm.stack import WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

APP_IMAGE = "rmqcluster-app:fog"
LOCKED = PROJECT / "tests/examples/locked"
VERSIONS = {one["name"]: one["version"] for one in tomllib.loads((LOCKED / "uv.lock").read_text())["package"]}
OUTDATED = ("click", "django", "sqlparse")  # the image has a newer click of its own
PASSWORD = "canary-of-the-index"
INDEX = f"https://me:{PASSWORD}@index.invalid/simple"
DATABASE = {"DB_HOST": "postgres", "DB_PORT": "5432", "DB_NAME": "books", "DB_USER": "books", "DB_PASSWORD": "made-up"}
VERSIONS_TASK = """
@task
def versions(names):
    return [__import__(name).__version__ for name in names]
"""
KILL_AT_RANDOM = """
import random, subprocess, sys, time
chance = random.Random(1)
for seed in range(12):
    argv = [sys.executable, "manage.py", "place_orders", "--pause=0", f"--seed={seed}"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as process:
        for _ in range(chance.randrange(2, 6)):
            assert process.stdout.readline(), "the project has ended by itself"
        time.sleep(chance.uniform(0, 0.03))  # chooses the moment, and waits for nothing
        process.kill()
"""
ASK = """
import json, os, sys, django
os.environ["DJANGO_SETTINGS_MODULE"] = "ledger.settings"
django.setup()
from ledger.tasks import versions
from rmqcluster.tasks import Tasks
with Tasks() as tasks:
    print(json.dumps(tasks.result(versions.enqueue(sys.argv[1:]).id, 120)))
"""
WEB = """
services:
  web:
    image: ${WORKER_IMAGE}
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    networks: [fog-network]
    deploy: {endpoint_mode: dnsrr}
    secrets: [postgres_app_pass]
    environment: {POSTGRES_USER: app, POSTGRES_PASSWORD_FILE: /run/secrets/postgres_app_pass}
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(engine_suite.SUITE), reason="the hosts get pip only from the classic builder's cache"),
]


class Site:
    def __init__(self, swarm: Swarm, top: Path) -> None:
        self.stack, self.host = Stack(swarm, top, RMQCLUSTER_SIZE="1"), swarm.manager
        self.code, self.place = top / "ledger", top / "fog"

    def run(self, *words: str, code: int = 0) -> str:
        done = self.stack.run_swarm(*words, directory=self.place)
        assert done.returncode == code, f"rmqcluster {' '.join(words)}:\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def in_web(self, *argv: str) -> str:
        variables = [f"--env={name}={value}" for name, value in DATABASE.items()]
        web = self.stack.container("web", self.host)
        return self.host.docker("exec", *variables, web, *argv, seconds=WHOLE_SECONDS)

    def psql(self, statement: str, database: str = "postgres") -> str:
        postgres = self.stack.container("postgres", self.host)
        return self.host.docker("exec", postgres, *postgres_tool("psql", "-d", database, "-qAtc"), statement)

    def workers(self) -> list[str]:
        return self.host.docker("ps", "--quiet", "--filter", "name=fog_worker").split()


def create_project(code: Path) -> None:
    """The hosts reach no index, so the project brings the wheels of the locked and of the newest versions."""

    def python(*arguments: str) -> None:
        subprocess.run([sys.executable, *arguments], cwd=code, check=True, timeout=300)

    shutil.copytree(PROJECT / "tests/examples/ledger", code)
    copy_locked(LOCKED, code)
    with closing(sqlite3.connect(code / "db.sqlite3")) as database:
        database.execute("create table customer (name)")
    download = ["-m", "pip", "download", "--quiet", "--no-deps", "--only-binary=:all:", "--dest=wheels"]
    python(*download, *(f"{name}=={version}" for name, version in VERSIONS.items() if name != "orders"))
    python(*download, "click", "django~=5.2", "sqlparse")
    assert all(len(list(code.glob(f"wheels/{name}-*"))) == 2 for name in OUTDATED)
    with (code / "ledger/tasks.py").open("a") as tasks, (code / "pyproject.toml").open("a") as pyproject:
        tasks.write(VERSIONS_TASK)
        pyproject.write(f'[[tool.uv.index]]\nname = "own"\nurl = "{INDEX}"\nexplicit = true\n')
    (code / "ledger.env").write_text("".join(f"{name}={value}\n" for name, value in DATABASE.items()))
    (code / "ledger/local_settings.py").touch()
    (code / "requirements.txt").write_text(f"--no-index\n--find-links wheels\n--extra-index-url {INDEX}\n")
    (code / ".gitignore").write_text("db.sqlite3\nlocal_settings.py\nwheels/\n")
    subprocess.run(["git", "init", "--quiet", code], check=True)


@pytest.fixture(scope="module")
def site(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Site:
    made = Site(single, tmp_path_factory.mktemp("django"))
    create_project(made.code)
    made.place.mkdir()
    made.run("init", ".")
    compose = made.place / "compose.yml"
    compose.write_text(compose.read_text().replace("\nservices:\n", WEB))
    assert PASSWORD not in made.run("app", "--from", "../ledger", "--env-file", "../ledger/ledger.env")
    made.psql("create role books login password 'made-up'")
    made.psql("create database books owner books")
    made.in_web("python3", "manage.py", "migrate", "--run-syncdb")
    return made


def test_tasks_run_on_the_locked_versions(site: Site) -> None:
    assert json.loads(site.in_web("python3", "-c", ASK, *OUTDATED)) == [VERSIONS[name] for name in OUTDATED]


def test_the_image_has_neither_the_database_nor_the_indexs_password(site: Site) -> None:
    names = set(site.in_web("find", "/app", "-type", "f", "-printf", "%f\n").split())

    assert "manage.py" in names
    assert not names & {"db.sqlite3", "local_settings.py", "ledger.env"}
    assert site.in_web("sh", "-c", f"grep -rl {PASSWORD} /app /opt /tmp; echo $?") == "1"
    assert PASSWORD not in site.host.docker("history", "--no-trunc", APP_IMAGE)


def test_each_committed_task_runs_although_the_application_is_killed(site: Site) -> None:
    unfinished = """
        select (select count(*) from ledger_order where token not in (select token from ledger_run))
             + (select count(*) from rmqcluster_outbox)"""
    site.in_web("python3", "-c", KILL_AT_RANDOM)
    wait_until(lambda: site.psql(unfinished, "books") == "0", WHOLE_SECONDS, "each committed task has run")
    audit = json.loads(site.in_web("python3", "manage.py", "audit"))

    assert audit.pop("orders") > 12
    assert audit == {"missing": 0, "repeated": 0, "rolled_back": 0}


def test_a_refused_deploy_stops_no_worker(site: Site) -> None:
    workers, pyproject = site.workers(), site.code / "pyproject.toml"
    declared = pyproject.read_text()
    pyproject.write_text(declared.replace('"click"', '"click", "added"'))
    assert "uv.lock is out of date" in site.run("app", code=78)
    pyproject.write_text(declared)

    wheel = next(site.code.glob(f"wheels/sqlparse-{VERSIONS['sqlparse']}-*"))
    wheel.rename(site.place / wheel.name)
    assert "No matching distribution found for sqlparse" in site.run("app", code=1)
    (site.place / wheel.name).rename(wheel)

    lock, requirements = site.code / "uv.lock", site.code / "requirements.txt"
    options = requirements.read_text()
    lock.rename(site.place / lock.name)
    requirements.write_text(f"{options}click==7.0\n")
    assert "(constraint) click>=" in site.run("app", code=1)
    requirements.write_text(options)
    (site.place / lock.name).rename(lock)

    # As 0.18.2 built it.
    earlier = f'FROM {APP_IMAGE}\nUSER root\nRUN touch /app/db.sqlite3\nLABEL {FOLLOWS_GIT_LABEL}=""\n'
    image = site.host.docker("images", "--quiet", APP_IMAGE)
    site.host.run("docker", "build", "--network=none", f"--tag={APP_IMAGE}", "-", said=earlier).check_returncode()
    assert "would lose:\n  db.sqlite3\n" in site.run("app", code=1)
    site.host.docker("tag", image, APP_IMAGE)
    assert site.workers() == workers
