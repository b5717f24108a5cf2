"""Simulated worlds, with a share or with local volumes."""

import pytest

from tests.backups.sim.schedule import LIMIT_BYTES
from tests.backups.sim.world import World


@pytest.fixture
def world():
    with World().patched() as made:
        yield made


@pytest.fixture
def local():
    with World(limit_bytes=LIMIT_BYTES).patched() as made:
        yield made
