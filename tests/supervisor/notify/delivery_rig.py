"""A courier for the receivers of a test."""

from contextlib import closing

import pytest

from rmqcluster.base.process.children import Children
from rmqcluster.base.process.interpreter import Interpreter
from rmqcluster.supervisor.notify.delivery import Courier
from tests.support.receivers import TOKEN

NOTIFY, HEARTBEAT = "RMQCLUSTER_NOTIFY_URL", "RMQCLUSTER_HEARTBEAT_URL"


@pytest.fixture
def courier():
    with closing(Interpreter()) as python:
        yield Courier(Children(), python, {NOTIFY: TOKEN})
