"""What a test needs beyond Python, and which tests a bare `pytest` runs.

A fixture says what it needs by requesting one of the fixtures below. Every test that uses it, directly or not,
then gets the marker of that name. Only a test that starts a server in its own body is marked by hand.
"""

from pathlib import Path

import pytest

from rmqcluster.deploy.demo import rabbitmq
from rmqcluster.errors import RmqclusterError
from tests.suites.catalog import BY_DIRECTORY

NEEDS = {"redis", "postgres", "erlang", "broker"}
LATER_LEVELS = {"ci", "slow"}
WITH_BROKERS = ("integration", *BY_DIRECTORY)  # directories

running: pytest.Item | None = None


@pytest.fixture(scope="session")
def needs_redis() -> None:
    """Requested by a fixture that starts Redis, or looks for it."""


@pytest.fixture(scope="session")
def needs_postgres() -> None:
    """Requested by a fixture that starts PostgreSQL."""


@pytest.fixture(scope="session")
def needs_erlang() -> None:
    """Requested by a fixture that runs Erlang or reads RabbitMQ's files, and boots no broker."""


@pytest.fixture(scope="session")
def needs_broker() -> None:
    """Requested by a fixture that starts RabbitMQ."""


def mark(item: pytest.Item) -> None:
    """Give the test the markers that follow from its fixtures and its directory."""
    for need in NEEDS:
        if f"needs_{need}" in item.fixturenames:
            item.add_marker(need)
    if item.nodeid.startswith(tuple(f"tests/{directory}/" for directory in WITH_BROKERS)):
        item.add_marker("broker")


def is_quick(item: pytest.Item) -> bool:
    return _markers(item).isdisjoint(NEEDS | LATER_LEVELS)


def assert_declared(need: str) -> None:
    """Called by what starts a server, so that a missing marker also fails on a machine that has the server."""
    assert running is None or not is_quick(running), f"mark this test {need}, or let its fixture request needs_{need}"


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
