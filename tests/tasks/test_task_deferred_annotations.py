"""Applications written for new Pythons, whose annotations name what only a type checker imports, without quotes."""

import importlib
import sys

import pytest

from rmqcluster.tasks.protocol import control, lifecycle
from rmqcluster.tasks.protocol.functions import payload_of
from rmqcluster.tasks.protocol.values import value_of
from rmqcluster.tasks.testing import FakeTasks

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="the application is written for Python 3.15")

MODELS = """
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fractions import Fraction

Size = Enum("Size", "S M")

@dataclass
class Order:
    size: Size
    parent: Order | None = None
    share: Fraction | None = None
"""
JOBS = """
from typing import TYPE_CHECKING

from rmqcluster.tasks import on_task_failure, task
{how} from new_models import Order

if TYPE_CHECKING:
    from fractions import Fraction
    from rmqcluster.tasks import CurrentTask

@task
def split(order: Order, share: Fraction | None = None) -> list[Order]:
    return [order, order.parent]

@on_task_failure
def report(task: CurrentTask, error: Exception) -> None: ...
"""


@pytest.fixture(params=["", "lazy"])
def jobs(request, tmp_path, monkeypatch):
    (tmp_path / "new_models.py").write_text(MODELS)
    (tmp_path / "new_jobs.py").write_text(JOBS.replace("{how} ", f"{request.param} ".lstrip()))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(control, "TASK_FAILURE", [])
    yield importlib.import_module("new_jobs")
    del sys.modules["new_jobs"], sys.modules["new_models"]


@pytest.fixture
def order(jobs):
    models = importlib.import_module("new_models")
    return models.Order(models.Size.M, models.Order(models.Size.S))


def test_a_worker_runs_the_task(jobs, order):
    payload = payload_of(jobs.split, [order], {})
    outcome = lifecycle.call(jobs.split, payload, control.CurrentTask("id", 1, "", "split", 1))

    assert value_of(outcome.result, jobs.split) == [order, order.parent]


def test_the_double_runs_the_task(jobs, order):
    with FakeTasks() as tasks:
        task_id = tasks.submit(jobs.split, order, priority="high")
        tasks.run()

        assert tasks.submitted[0].arguments == {"order": order}
        assert tasks.result(task_id, 1) == [order, order.parent]
