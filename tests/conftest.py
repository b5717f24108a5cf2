"""Gives the tests their markers and ports, and puts the slow ones last."""

import gc
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from docker.transport.unixconn import UnixHTTPConnection

from rmqcluster.base.config import host_settings
from rmqcluster.deploy.demo import tcp_ports
from tests.suites import results
from tests.suites.recorder import Recorder
from tests.support import needs, parallel
from tests.support.inherited_signals import reset_signals
from tests.support.needs import needs_broker, needs_erlang, needs_postgres, needs_redis  # noqa: F401 - fixtures


def pytest_configure(config: pytest.Config) -> None:
    """`TEST_PORTS=first-last` keeps the clusters of this run apart from those of a run beside it.

    `TEST_RESULTS=directory` records how each file did, for `make test-all`.
    """
    if directory := os.environ.pop(results.VARIABLE, None):  # a pytest that a test starts records nothing
        config.pluginmanager.register(Recorder(config.rootpath, config.rootpath / directory))
    if plugin := parallel.plugin_for(config):
        config.pluginmanager.register(plugin)
    ports = os.environ.get("TEST_PORTS") or f"{tcp_ports.FIRST_PORT}-{tcp_ports.LAST_PORT}"
    tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT = parallel.own_ports(config, *map(int, ports.split("-")))
    # Advice names the program by its path when it is not on PATH.
    os.environ["PATH"] += os.pathsep + os.path.dirname(sys.executable)
    # In this directory a command means its stack, and the machine's engine may run a real one of that name.
    os.environ["DOCKER_HOST"] = f"unix://{config.rootpath}/tests/no-engine.sock"
    UnixHTTPConnection.connect = _connect_to_docker
    # The machine may also be the host of a real member.
    host_settings.HOST_FILE = config.rootpath / "tests/no-member.env"


def _connect_to_docker(connection: UnixHTTPConnection) -> None:
    """Docker's SDK leaks the socket if nothing listens, and the warning about it would fail some later test."""
    with ExitStack() as on_failure:
        opened = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        opened.settimeout(connection.timeout)
        opened.connect(connection.unix_socket)
        connection.sock = opened
        on_failure.pop_all()


def pytest_report_header(config: pytest.Config) -> list[str]:
    return ["only the quick tests, which need no server; for more, type: make test"] if needs.is_bare(config) else []


def pytest_sessionstart(session: pytest.Session) -> None:
    reset_signals(pass_on_nohup=session.config.pluginmanager.has_plugin("dsession"))  # to the workers of xdist


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """The modules and their ten thousand tests stay to the end, so the garbage collector need not look at them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before the recorder reads the markers
def pytest_itemcollected(item: pytest.Item) -> None:
    needs.mark(item)
    if item.get_closest_marker("release"):
        item.add_marker(pytest.mark.slow)
    # For `-m 'proves(id="S8")'`: pytest matches only the keyword arguments of a marker.
    for guarantee in [name for marker in item.iter_markers("proves") for name in marker.args]:
        item.add_marker(pytest.mark.proves(id=guarantee))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """What needs no server runs first, then single brokers, then whole clusters: a mistake shows early."""
    if needs.is_bare(config):
        config.hook.pytest_deselected(items=[item for item in items if not needs.is_quick(item)])
        items[:] = filter(needs.is_quick, items)
    items.sort(key=_slowness)


def pytest_collection_finish(session: pytest.Session) -> None:
    if not session.config.option.collectonly:
        needs.provide_rabbitmq(session.items)


@pytest.hookimpl(tryfirst=True)  # before its fixtures
def pytest_runtest_setup(item: pytest.Item) -> None:
    needs.running = item


@pytest.fixture
def returned_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Frees the test's ports for later tests. Otherwise a demo for each test would use up a worker's range."""
    monkeypatch.setattr(tcp_ports, "_given", set(tcp_ports._given))


def _slowness(item: pytest.Item) -> int:
    if item.path.parent.name == "integration":
        return 2
    return 1 if item.get_closest_marker("broker") else 0
