"""`init --no-tasks` leaves out the queues and accounts of tasks, and they can be added later."""

import json
from pathlib import Path

import pytest

from rmqcluster.cli import main
from rmqcluster.deploy.swarm.project import environment, wanted

pytestmark = pytest.mark.ci
DOTENV, DEFINITIONS = Path(".env"), Path("definitions.json")


@pytest.fixture(autouse=True)
def place(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def defined():
    definitions = json.loads(DEFINITIONS.read_text())
    return [row["name"] for row in (*definitions["queues"], *definitions["exchanges"])]


def member():
    return wanted.find(Path.cwd(), {}).render()["services"]["rabbitmq1"]["environment"]


def accounts():
    return {value for name, value in member().items() if name.startswith("MQ_") and name.endswith(("USER", "WORKER"))}


def test_a_stack_gets_them_only_once_tasks_are_switched_on():
    for options in (["--no-tasks", "--no-production"], ["--overwrite"]):
        assert main.run(["init", *options]) == 0
        assert (defined(), accounts()) == (["system.fanout"], {"admin", "app1"})

    environment.set_values(DOTENV, {"TASKS": "1", "POSTGRES": "yes"})
    assert main.run(["init"]) == 0
    assert accounts() == {"admin", "app1", "scheduler", "worker1", "worker2", "worker3"}
    assert wanted.find(Path.cwd(), {}).without_secrets() == []
    assert member()["RMQCLUSTER_TASKS"] == "true"


def test_a_stack_with_workers_of_its_own_keeps_them():
    assert main.run(["init", "--no-production"]) == 0
    environment.set_values(DOTENV, {"TASKS": "no", "POSTGRES": "no"})
    before = DEFINITIONS.read_bytes(), DOTENV.read_bytes()
    assert main.run(["init", "--no-tasks", "--overwrite"]) == 0
    assert (DEFINITIONS.read_bytes(), DOTENV.read_bytes()) == before


def test_hosts_get_no_queues_of_tasks():
    assert main.run(["init", "--hosts=mq1", "--no-tasks"]) == 0
    assert defined() == ["system.fanout"]
