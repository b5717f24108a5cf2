"""Makes `support` and `fakes` importable for the tests of every room, and puts the slow tests last."""

import gc
import os
import sys
from collections.abc import Iterator

import parallel
import pytest
from inherited_signals import reset_signals
from suites import results
from suites.recorder import Recorder

from rmqcluster.broker.version import find_scripts
from rmqcluster.demo import rabbitmq, tcp_ports
from rmqcluster.errors import RmqclusterError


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
    try:
        rabbitmq.activate()
    except RmqclusterError as error:
        raise pytest.UsageError(str(error)) from error


def pytest_report_header() -> str:
    return str(find_scripts(os.environ))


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
    if item.get_closest_marker("release"):
        item.add_marker(pytest.mark.slow)
    # For `-m 'proves(id="S8")'`: pytest matches only the keyword arguments of a marker.
    for guarantee in [name for marker in item.iter_markers("proves") for name in marker.args]:
        item.add_marker(pytest.mark.proves(id=guarantee))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """What needs no server runs first, then single brokers, then whole clusters: a mistake shows early."""
    items.sort(key=_slowness)


def _slowness(item: pytest.Item) -> int:
    if item.path.parent.name == "integration":
        return 2
    return 1 if item.get_closest_marker("broker") else 0
