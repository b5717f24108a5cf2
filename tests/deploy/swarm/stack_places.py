"""Project directories to edit, and Docker's own loader as the reference."""

import shutil
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project import directory, settings

RELEASED = Path(__file__).with_name("released")  # the files of 8181eb3, and the labels that it wrote for them
ACCOUNTS = {
    "MQ_SCHEDULER_USER": "scheduler",
    "MQ_APP1_USER": "app1",
    **{f"MQ_NODE{n}_WORKER": f"w{n}" for n in (1, 2, 3)},
}
SECRETS = {
    name: f"canary-of-{name.lower()}"
    for name in (
        *("RABBITMQ_ERLANG_COOKIE", "REDIS_PASS", "REDIS_ADMIN_PASS", "POSTGRES_PASS", "RMQCLUSTER_HTTP_TOKEN"),
        *(f"MQ_{whose}_PASS" for whose in ("ADMIN", "SCHEDULER", "NODE1", "NODE2", "NODE3", "APP1")),
    )
}
GIVEN = ACCOUNTS | SECRETS


def made(place, *, released=False):
    directory.copy(directory.names(), place)
    for path in RELEASED.glob("compose*.yml") if released else ():
        shutil.copy(path, place)
    return place


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def add(place, **sections):
    """Lines at the beginning of sections of compose.yml."""
    for section, lines in sections.items():
        edit(place / "compose.yml", f"\n{section}:\n", f"\n{section}:\n  {lines}\n")


def assert_docker_takes(stack, place):
    """Skips the rest of the test where no client can tell."""
    objection = settings.objection(stack_file.text(stack_file.marked(stack)), place)
    if objection is None:
        pytest.skip("no client with docker stack config")
    assert objection == ""
