"""A client of a cluster's tasks, and restarts of its services with this or the previous release."""

from contextlib import contextmanager

import pytest

import rmqcluster
from rmqcluster.deploy.demo import proc, tasks
from rmqcluster.tasks import Tasks
from tests.support.releases import PREVIOUS, checked_out


@pytest.fixture
def client(deployed):
    with Tasks(tasks.database(deployed.demo.directory), by="test") as opened:
        yield opened


def restart(cluster, *names):
    proc.end([process for name in names for process in tasks.processes(cluster.demo, name)], tasks.STOP_SECONDS)
    cluster.demo = tasks.start(cluster.demo, cluster.owner, print)


@contextmanager
def of_earlier_release(cluster, *names):
    with checked_out(PREVIOUS) as release:
        with pytest.MonkeyPatch.context() as patch:  # the demo starts the package that it finds there
            patch.setattr(rmqcluster, "__file__", str(release / "rmqcluster/__init__.py"))
            restart(cluster, *names)
        try:
            yield
        finally:
            restart(cluster, *names)
