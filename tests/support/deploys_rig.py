"""Deploys task definitions, and reads their schedules back."""

import pytest

from rmqcluster.tasks.definition import Definition


def scheduled(name, module="shop.jobs"):
    return Definition(name, function=f"{module}:{name}", schedule="0 3 1 1 *")


KEPT, NIGHTLY = scheduled("kept"), scheduled("nightly", "reports")


@pytest.fixture(autouse=True)
def no_definitions(tasks, filled):
    filled.query("delete from definition; delete from definition_extension")


def deploy(tasks, *definitions, project="shop"):
    plan = tasks.plan_deploy(definitions, project)
    tasks.deploy(plan)
    return plan.lines()


def schedules(tasks):
    return {row["name"] for row in tasks.rows("select name from definition where enabled and next_run is not null")}
