"""A task whose arguments are more than JSON."""

import time
from dataclasses import dataclass
from decimal import Decimal
from uuid import UUID

import pytest

from rmqcluster.tasks import task

ID = UUID(int=7)


@dataclass
class Invoice:
    order: UUID
    total: Decimal


@task
def bill(order: UUID, items=()) -> Invoice:
    return Invoice(order, Decimal(len(items)))


@pytest.fixture
def zone(monkeypatch):
    def choose(name):
        monkeypatch.setenv("TZ", name)
        time.tzset()

    yield choose
    monkeypatch.undo()
    time.tzset()
