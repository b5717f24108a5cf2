"""Mock hosts, before and after their first `up`."""

import pytest

from tests.deploy.hosts.mock_hosts import MockSite


@pytest.fixture
def fresh(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)  # hundreds of files are written, and no test cuts the power
    with MockSite(tmp_path) as site:
        yield site


@pytest.fixture
def site(fresh):
    fresh.roll_out()
    return fresh
