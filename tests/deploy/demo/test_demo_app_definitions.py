"""What `app` does to the stored definitions, on a real PostgreSQL and without workers."""
# ruff: noqa: F811 - fixtures

import re
from dataclasses import replace
from unittest.mock import Mock

import pytest

from rmqcluster.deploy.demo import app, app_definitions, layout
from rmqcluster.deploy.demo.state import DemoApp
from rmqcluster.errors import ConfigurationError, NotRunning
from rmqcluster.tasks.definition import Definition
from tests.deploy.demo.app_rig import idle  # noqa: F401
from tests.support.application_rig import filled, server, tasks  # noqa: F401
from tests.support.deploys_rig import KEPT, NIGHTLY, deploy, no_definitions, scheduled, schedules  # noqa: F401

SHOP = "/shop"


@pytest.fixture
def switch(idle, filled, monkeypatch):
    monkeypatch.setattr(app.tasks, "url", lambda _: filled.url)
    monkeypatch.setattr(app.tasks, "start", lambda demo, *_, **__: demo)
    monkeypatch.setattr(app, "_start_workers", Mock())
    return lambda *wanted: app._switch(idle, DemoApp(("jobs",), "1", SHOP, ""), wanted, layout.find_owner(), print, ())


def test_a_failed_first_deploy_stops_only_the_schedules_that_it_added_and_names_them(tasks, switch, capsys):
    by_hand, theirs = scheduled("by_hand"), scheduled("same_name", "blog")
    deploy(tasks, KEPT, NIGHTLY, project=SHOP)  # as `dev` does
    deploy(tasks, theirs, scheduled("digest", "blog"), project="blog")
    tasks.apply([by_hand])
    before = {name: tasks.definition(name) for name in schedules(tasks)}
    app._start_workers.side_effect = [NotRunning("worker1 has exited"), None]

    with pytest.raises(NotRunning):
        switch(replace(KEPT, retries=9), by_hand, scheduled("same_name"), scheduled("added"))

    assert {name: tasks.definition(name) for name in schedules(tasks)} == before
    assert re.findall(r"(\w+): .* schedule", capsys.readouterr().out.partition("go back")[2]) == ["added"]
    assert tasks.plan_deploy((), "blog").stopped == ["digest", "same_name"]
    assert "by_hand" not in tasks.plan_deploy((), SHOP).stopped


def test_a_failed_deploy_keeps_what_an_operator_changed_meanwhile(tasks, switch):
    deploy(tasks, KEPT, NIGHTLY, project=SHOP)
    edited = [replace(KEPT, retries=7), replace(scheduled("added"), retries=7)]

    def edit_and_fail(*_):
        app._start_workers.side_effect = None
        tasks.apply(edited)
        tasks.delete_definition(NIGHTLY.name)
        raise NotRunning("worker1 has exited")

    app._start_workers.side_effect = edit_and_fail
    with pytest.raises(NotRunning):
        switch(replace(KEPT, retries=9), scheduled("added"))

    assert [tasks.definition(definition.name) for definition in edited] == edited
    assert NIGHTLY.name not in schedules(tasks)


def test_functions_that_the_workers_lack_are_named(tasks, switch, capsys):
    deploy(tasks, KEPT, NIGHTLY, project=SHOP)
    deploy(tasks, scheduled("digest", "blog"), Definition("mail", function="blog:mail"), project="blog")
    tasks.apply([Definition("executable", "hello"), Definition("deleted", function="blog:deleted")])
    tasks.delete_definition("deleted")

    switch(KEPT)

    said = capsys.readouterr().out
    assert re.findall(r"(\w+) is in none", said) == ["digest", "mail"]
    assert re.findall(r"To stop its schedule: .* (\w+)", said) == ["digest"]


@pytest.mark.parametrize("exit_code", [0, 78])
def test_only_a_failed_import_says_what_workers_get(idle, monkeypatch, exit_code):
    printed = '[mail]\nfunction = "jobs:mail"\nidempotent = true\nretries = 0'
    done = Mock(code=exit_code, out=printed, err="", timed_out=False)
    monkeypatch.setattr(app_definitions.programs, "run", Mock(return_value=done))
    with pytest.raises(ConfigurationError, match="Nothing was changed") as refusal:
        app_definitions.of_copy(idle, DemoApp(("jobs",), "1", SHOP, ""), print)
    assert ("Workers get" in str(refusal.value)) == bool(exit_code)
