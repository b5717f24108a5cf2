"""A deploy stops the schedules that its project has removed, and no others."""
# ruff: noqa: F811 - fixtures

import io
import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.deploy.swarm.deploy import app_definitions
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.project_name import project_name
from tests.support.application_rig import filled, server, tasks, typed  # noqa: F401
from tests.support.deploys_rig import (
    KEPT,
    NIGHTLY,
    deploy,
    no_definitions,  # noqa: F401 - a fixture
    scheduled,
    schedules,
)

STOPS = "nightly: removed from this project, so its schedule (0 3 1 1 *) stops"


def test_only_what_this_project_has_removed_stops_and_is_named_once(tasks):
    deploy(tasks, KEPT, NIGHTLY, scheduled("edited"))
    deploy(tasks, scheduled("theirs"), project="blog")
    tasks.apply([scheduled("by_hand"), replace(scheduled("edited"), retries=9), NIGHTLY])

    assert deploy(tasks, KEPT, scheduled("renamed")) == ["renamed: new, runs shop.jobs:renamed", STOPS]
    assert schedules(tasks) == {"kept", "renamed", "theirs", "by_hand", "edited"}
    assert deploy(tasks, KEPT, scheduled("renamed")) == []


@pytest.mark.parametrize("disabled", ["never", "before", "after"])
def test_a_schedule_that_comes_back_runs_unless_the_operator_disabled_it(tasks, disabled):
    deploy(tasks, NIGHTLY)
    tasks.enable("nightly", disabled != "before")
    assert deploy(tasks) == [STOPS]
    if disabled == "after":
        tasks.enable("nightly", False)
    deploy(tasks, NIGHTLY)
    assert schedules(tasks) == ({"nightly"} if disabled == "never" else set())
    assert deploy(tasks) == [STOPS]


def test_a_shared_schedule_stops_with_its_last_project(tasks):
    deploy(tasks, NIGHTLY, project="blog")
    deploy(tasks, NIGHTLY)
    [line] = deploy(tasks)
    assert ("goes on for blog" in line, schedules(tasks)) == (True, {"nightly"})
    assert (deploy(tasks, project="blog"), schedules(tasks)) == ([STOPS], set())


def test_waiting_tasks_stay_and_the_printed_command_cancels_them(tasks, typed):
    deploy(tasks, NIGHTLY, KEPT)
    tasks.map("nightly", ["{}"] * 2)
    tasks.submit("kept")
    [line] = [line for line in deploy(tasks, replace(KEPT, name="same_function")) if "cancel" in line]
    assert line.startswith("nightly: removed from this project, but 2 of its tasks wait.")
    assert "2 tasks cancelled" in typed(*line.partition(" task ")[2].split(), "--yes")[1]


def test_a_definition_that_changed_after_the_plan_is_not_stopped(tasks):
    deploy(tasks, NIGHTLY)
    plan = tasks.plan_deploy([], "shop")
    deploy(tasks, replace(NIGHTLY, retries=9), KEPT)
    tasks.deploy(plan)
    assert schedules(tasks) == {"nightly", "kept"}


def test_what_an_earlier_release_applied_stops_only_if_it_came_with_this_project(tasks, filled):
    tasks.apply([KEPT, NIGHTLY, replace(KEPT, name="alias"), Definition("program", "program", schedule="0 3 1 1 *")])
    tasks.apply([scheduled("unsure"), scheduled("theirs", "blog.jobs")])
    filled.query("update definition_extension set content = content - 'projects'")

    stops, unsure = deploy(tasks, KEPT)
    assert (stops, unsure.endswith("task definitions disable -- unsure")) == (STOPS, True)
    assert schedules(tasks) == {"kept", "alias", "program", "unsure", "theirs"}
    assert tasks.plan_deploy([], "shop").stopped == ["kept"]


def test_the_command_asks_before_it_stops_a_schedule(tasks, typed, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    deploy(tasks, NIGHTLY)
    Path("none.toml").touch()
    apply = "definitions", "apply", "none.toml"
    assert json.loads(typed("definitions", "list", "--json")[1])[0]["project"] == "shop"
    assert typed(*apply, "--yes")[1] == "nothing differs\n"
    assert typed(*apply, "--project=shop", "--plan")[1] == f"{STOPS}\n"
    assert typed(*apply, "--project=shop")[0] != 0
    assert "cannot name a project" in typed(*apply, "--project=", "--yes")[2]
    assert json.loads(typed(*apply, "--project=shop", "--yes", "--json")[1])["stopped"] == ["nightly"]
    assert schedules(tasks) == set()


@pytest.mark.parametrize("content", ["", "[", "project = 1", "[project]"])
def test_a_project_has_the_name_of_its_pyproject_or_else_of_its_directory(tmp_path, content):
    assert project_name(tmp_path) == str(tmp_path)
    (tmp_path / "pyproject.toml").write_text(content)
    assert project_name(tmp_path) == str(tmp_path)
    (tmp_path / "pyproject.toml").write_text('[project]\nname = "shop"')
    assert project_name(tmp_path) == "shop"


def test_a_stack_deploys_its_app_as_a_project(tasks, typed, monkeypatch, tmp_path):
    def in_scheduler(_engine, arguments, text):
        Path("input").write_text(text)
        code, out, err = typed(*("input" if word == "-" else word for word in arguments[5:]))
        return SimpleNamespace(code=code, out=out, err=err)

    monkeypatch.setattr(app_definitions, "_docker", in_scheduler)
    deploy(tasks, NIGHTLY, project="fog:app")
    project, said = SimpleNamespace(directory=tmp_path, stack="fog", variables={app_definitions.APP_FROM: "./app/"}), []
    app_definitions.apply(SimpleNamespace(engine=None, container=str), project, '[new]\nrun = "new"', said.append)

    assert STOPS in said[0]
    assert (tasks.definition("new").run, bool(schedules(tasks))) == ("new", False)
