"""What real images and volumes tell, and the printed way to move PostgreSQL's data. No broker is started."""

import re
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.support.common import wait_until
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE, OFFICIAL, PROJECT, Images
from tests.support.swarm.swarms import Swarm

SERVICE = "fog_postgres"
ELSEWHERE = "/var/lib/postgresql/elsewhere"  # as another major version of the official image has it
START_SECONDS = 180.0

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def engine(single: Swarm) -> Iterator[Engine]:
    with closing(Engine(single.manager.environment() | {"PATH": "/usr/local/bin:/usr/bin:/bin"})) as made:
        yield made


@dataclass
class Database:
    """The stack's PostgreSQL alone."""

    host: Host
    engine: Engine
    project: Project

    def stack(self, **variables: str) -> stack_file.Stack:
        chosen, _ = images.of_project(self.project, self.engine.image)
        stack = stack_file.part(self.project.having({x.variable: x.reference for x in chosen}).render(), ["postgres"])
        stack["services"]["postgres"]["environment"] |= variables
        return stack

    def deploy(self, **variables: str) -> None:
        for name, value in self.project.secrets().items():
            if name not in self.engine.secrets("fog"):
                self.engine.make_secret("fog", name, value)
        self.engine.deploy("fog", stack_file.text(self.stack(**variables)), str(PROJECT))

    def refusal(self, **variables: str) -> str:
        found = image_facts.refusals(self.engine, self.project, self.stack(**variables), self.engine.services("fog"))
        return "\n".join(found)

    def sql(self, statement: str) -> str:
        def running() -> list[str]:
            return [task.container for task in self.engine.tasks(SERVICE) if task.runs]

        (container,) = wait_until(running, START_SECONDS, "PostgreSQL runs")
        return self.host.docker("exec", container, "psql", "-U", "scheduler", "schedulerdb", "-qAtc", statement)

    def remove(self) -> None:
        self.host.docker("service", "rm", SERVICE)
        wait_until(lambda: not self.host.docker("ps", "--quiet"), START_SECONDS, "PostgreSQL has stopped")


def test_the_facts_of_the_images(engine: Engine, images: Images) -> None:
    member, postgres = (image_facts.inspect(engine, images.names[name]) for name in ("IMAGE", "POSTGRES_IMAGE"))

    assert re.fullmatch(r"\d+\.\d+\.\d+", member.rabbitmq_version)
    assert (member.name, member.postgres_major) == (images.names["RABBITMQ_BASE"], None)
    assert postgres.postgres_major >= 15
    assert images.suite == OFFICIAL or (member.uid, member.is_standin, postgres.uid) == (999, True, 999)
    assert engine.image(IMAGE).digests == (), "it was never pushed"
    assert engine.api.containers(all=True) == []
    assert not engine.api.volumes()["Volumes"]


def test_a_task_can_write_to_no_volume_of_the_image(single: Swarm) -> None:
    """Whatever a stack's files mount: the volumes that a worker inherits lie on the host's disk."""
    writable = "find / /var/lib/rabbitmq -xdev -type d -writable -prune 2>/dev/null; touch /var/lib/rabbitmq/a 2>&1 ||:"
    run = ("run", "--rm", "--network", "none", "--entrypoint", "sh")
    said = single.manager.docker(*run, "--user", "61000:61000", IMAGE, "-c", writable)

    assert "Permission denied" in said
    assert [line for line in said.splitlines() if line.startswith("/") and "rabbitmq" in line] == []
    single.manager.docker(*run, IMAGE, "-c", "touch /var/lib/rabbitmq/a")


@pytest.mark.release
def test_an_interrupted_first_start_of_postgres_begins_again(single: Swarm, images: Images) -> None:
    """SIGKILL as soon as there is a PG_VERSION: long before the database and the rule for other hosts."""
    script = """
        echo secret >/tmp/password; export POSTGRES_PASSWORD_FILE=/tmp/password POSTGRES_DB=tasks
        cat >/tmp/start.sh
        setsid sh /tmp/start.sh postgres >&2 &
        until [ -n "$(find /var/lib/postgresql -name PG_VERSION -size +0)" ]; do :; done
        kill -KILL -- -$!; wait
        sh /tmp/start.sh postgres >&2 &
        until pg_isready -q -h 127.0.0.1; do kill -0 $! || exit; done
        psql -d tasks -Atc "select current_database(), count(*) from pg_hba_file_rules where address = 'all'"
    """
    run = ("docker", "run", "--rm", "-i", "--network", "none", "--user", "postgres", "--entrypoint", "bash")
    start = (PROJECT / "image/postgres-start.sh").read_text()
    done = single.manager.run(*run, images.names["POSTGRES_IMAGE"], "-c", script, said=start, seconds=START_SECONDS)

    assert done.stdout == "tasks|1\n", done.stderr


def test_postgres_keeps_its_data_through_a_change_of_image(single: Swarm, engine: Engine, tmp_path: Path) -> None:
    """Refused while it runs and while it is down; stopped by its container if deployed by hand; moved as printed."""
    environment.write(PROJECT / ".env.example", tmp_path / "env")
    found = project.find(PROJECT, {"ENV_FILE": str(tmp_path / "env"), "SINGLE_HOST": "1", "TASKS": "no"})
    host, database = single.manager, Database(single.manager, engine, found)
    assert database.refusal() == ""
    database.deploy()
    database.sql("create table kept as select 42")
    said = database.refusal(PGDATA=ELSEWHERE)
    assert f"would start empty in {ELSEWHERE}" in said

    database.remove()
    assert (database.refusal(), database.refusal(PGDATA=ELSEWHERE)) == ("", said)
    database.deploy(PGDATA=ELSEWHERE)
    wait_until(lambda: any(task.has_failed for task in engine.tasks(SERVICE)), START_SECONDS, "it refuses to start")
    assert "holds a database of PostgreSQL" in host.run("docker", "service", "logs", SERVICE).stderr
    assert database.refusal() == ""
    database.deploy()
    assert database.sql("table kept") == "42"

    for command in [line.strip() for line in said.splitlines() if line.startswith("  ") and "scheduler=0" not in line]:
        if re.search(r"rmqcluster up\b", command):
            assert database.refusal(PGDATA=ELSEWHERE) == ""
            database.deploy(PGDATA=ELSEWHERE)
            assert database.sql("show data_directory") == ELSEWHERE
        else:
            done = host.run("env", "--chdir", str(tmp_path), "sh", "-c", command, seconds=START_SECONDS)
            assert done.returncode == 0, f"{command}\n{done.stderr}"
    assert database.sql("table kept") == "42"
    assert (tmp_path / "postgres.tar").stat().st_size > 10**6
