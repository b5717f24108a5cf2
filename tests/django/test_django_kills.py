"""A Django project on a real PostgreSQL, which is killed at random while it submits tasks."""

# ruff: noqa: F811 - fixtures
import json

import pytest

from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.storage.database import migrate
from tests.support.application_rig import server, url_of  # noqa: F401
from tests.support.ledger_rig import Ledger

DEFINITIONS = """
import json
from rmqcluster.tasks.modules import tables_of
print(json.dumps(tables_of(["ledger.tasks"])))"""
SCHEDULED_RUN = """
import django
django.setup()
from rmqcluster.django.forwarding import forward
forward.function()"""
DEATH_AFTER_THE_COMMIT = """
import os, django
django.setup()
from django.db import transaction
from ledger.management.commands.place_orders import Command, Tasks, random
command = Command()
command.random, command.tasks = random.Random(0), Tasks()
with transaction.atomic():
    transaction.on_commit(lambda: os._exit(0))
    for _ in range(6):
        command.order()"""


@pytest.fixture(scope="module")
def ledger(server):
    server.blank()
    migrate(server.url)
    server.query("create role web login password 'web'")
    project = Ledger(server.url, url_of(server, "web", "web"))
    with Tasks(server.url) as tasks:
        tasks.apply(of_tables(json.loads(project.python("-c", DEFINITIONS))))
        tasks.grant("web")
    return project


def assert_each_order_has_its_task(ledger, server):
    ledger.python("-c", SCHEDULED_RUN)
    orders = ledger.column("select task from ledger_order")
    assert orders
    assert sorted(task.hex for (task,) in server.query("select id from task")) == orders
    assert ledger.column("select task from rmqcluster_outbox") == []


@pytest.mark.ci
def test_a_deploy_schedules_the_forwarding_whichever_modules_it_names(ledger):
    with Tasks(ledger.environment["RMQCLUSTER_DATABASE_URL"]) as tasks:
        definition = tasks.definition("rmqcluster-outbox-ledger")
    assert (definition.schedule, definition.function) == ("* * * * *", "rmqcluster.django.forwarding:forward_ledger")


@pytest.mark.ci
def test_tasks_outlast_a_death_right_after_the_commit(ledger, server):
    ledger.python("-c", DEATH_AFTER_THE_COMMIT)
    assert_each_order_has_its_task(ledger, server)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("seed", "kills"), [pytest.param(1, 3, marks=pytest.mark.ci), pytest.param(2, 100, marks=pytest.mark.slow)]
)
def test_exactly_the_committed_tasks_are_submitted(ledger, server, seed, kills):
    ledger.kill_at_random(seed, kills)
    assert_each_order_has_its_task(ledger, server)
