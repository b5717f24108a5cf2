"""One broker for all tests here, and for each test a virtual host in which the administrator has no permissions."""

import itertools

import pytest

from tests.operate.transfer.transfer_rig import Place
from tests.support.clusters.cluster import Cluster

NUMBERS = itertools.count()


@pytest.fixture(scope="package")
def member(needs_broker):
    cluster = Cluster.formed(1)
    yield cluster
    cluster.close()


@pytest.fixture
def place(member, tmp_path, monkeypatch, capsys):
    made = Place(member, f"by hand/{next(NUMBERS)}", monkeypatch, capsys)
    monkeypatch.chdir(tmp_path)
    yield made
    made.close()
