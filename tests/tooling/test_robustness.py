"""The parts of tests/robustness that need no cluster."""

import inspect
from contextlib import closing, contextmanager
from itertools import count

import pytest

from tests.robustness.faults import (
    FAULTS,
    coordinator,
    damage,
    disks,
    members,
    monitor,
    network,
    redeclared,
    streams,
    stuck,
    swarm,
)
from tests.robustness.sites import LongLived


@pytest.fixture
def log():
    return []


@pytest.fixture
def start(log):
    numbers = count(1)

    @contextmanager
    def numbered():
        number = next(numbers)
        try:
            yield number
        except OSError:
            log.append(f"{number} saw the error")
            raise
        log.append(f"{number} ended")

    return numbered


def test_a_cluster_serves_until_it_does_not_fit(start, log):
    with closing(LongLived()) as clusters:
        for wanted in (1, 1, 2):
            with clusters.use(wanted.__eq__, start) as number:
                log.append(f"{number} used")

    assert log == ["1 used", "1 used", "1 ended", "2 used", "2 ended"]


def test_a_failed_scenario_ends_its_cluster_and_the_next_gets_a_new_one(start, log):
    with closing(LongLived()) as clusters:
        with clusters.use(bool, start):
            pass
        with pytest.raises(OSError, match="failed"), clusters.use(bool, start):
            raise OSError("failed")
        with clusters.use(bool, start) as number:
            log.append(f"{number} used")

    assert log == ["1 saw the error", "2 used", "2 ended"]


def test_every_fault_is_listed_once():
    written = [
        name
        for module in (coordinator, damage, disks, members, monitor, network, redeclared, streams, stuck, swarm)
        for name, function in inspect.getmembers(module, inspect.isfunction)
        if function.__module__ == module.__name__ and not name.startswith("_")
    ]

    assert sorted(fault.name for fault in FAULTS) == sorted(written)
