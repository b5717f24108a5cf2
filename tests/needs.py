"""What a test needs beyond Python, and which tests a bare `pytest` runs.

A fixture that starts a server requests `needs_redis`, `needs_postgres` or `needs_broker`. Every test that uses it,
directly or not, then gets the marker of that name. Only a test that starts a server in its own body is marked by hand.
"""

from pathlib import Path

import pytest
from suites.catalog import BY_DIRECTORY

from rmqcluster.demo import rabbitmq
from rmqcluster.errors import RmqclusterError

FIXTURES = {"needs_redis": "redis", "needs_postgres": "postgres", "needs_broker": "broker"}
NEEDS = {*FIXTURES.values(), "erlang"}
LATER_LEVELS = {"ci", "slow"}
WITH_BROKERS = ("integration", *BY_DIRECTORY)  # directories


@pytest.fixture(scope="session")
def needs_redis() -> None:
    """Requested by a fixture that starts Redis."""


@pytest.fixture(scope="session")
def needs_postgres() -> None:
    """Requested by a fixture that starts PostgreSQL."""


@pytest.fixture(scope="session")
def needs_broker() -> None:
    """Requested by a fixture that starts RabbitMQ."""


def mark(item: pytest.Item) -> None:
    """Give the test the markers that follow from its fixtures and its directory."""
    for fixture in FIXTURES.keys() & item.fixturenames:
        item.add_marker(FIXTURES[fixture])
    if item.nodeid.startswith(tuple(f"tests/{directory}/" for directory in WITH_BROKERS)):
        item.add_marker("broker")


def is_quick(item: pytest.Item) -> bool:
    return _markers(item).isdisjoint(NEEDS | LATER_LEVELS)


def is_bare(config: pytest.Config) -> bool:
    """Does the command line choose no tests? Editors name the whole of `tests`, which is no choice either."""
    whole = {config.rootpath.resolve(), (config.rootpath / "tests").resolve()}
    paths = {Path(config.invocation_params.dir, argument).resolve() for argument in config.args}
    is_narrowed = config.option.markexpr or config.option.keyword or config.getoption("lf", False)
    return paths <= whole and not is_narrowed


def provide_rabbitmq(items: list[pytest.Item]) -> None:
    """Put RabbitMQ on PATH if any of these tests needs it. That may download it."""
    if any(_markers(item) & {"broker", "erlang"} for item in items):
        try:
            print(rabbitmq.activate())
        except RmqclusterError as error:
            raise pytest.UsageError(str(error)) from error


def _markers(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}
