"""What `make test` needs beside pytest-xdist: which tests share a worker, their ports, and an orderly end."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

CLEAN_UP_SECONDS = 120.0
STOP_FILE = "stop_file"


def plugin_for(config: pytest.Config) -> "Controller | Worker | None":
    """None for a run in one process."""
    if hasattr(config, "workerinput"):
        return Worker(Path(config.workerinput[STOP_FILE]))
    return Controller(config) if config.getoption("numprocesses", None) else None


def own_ports(config: pytest.Config, first: int, last: int) -> tuple[int, int]:
    """A worker's share of them. The port of a killed member looks free, so no two may draw from the same range."""
    if not hasattr(config, "workerinput"):
        return first, last
    count = (last - first + 1) // config.workerinput["workercount"]
    first += count * int(config.workerinput["workerid"].removeprefix("gw"))
    return first, first + count - 1


class Controller:
    """Left to itself, xdist lets every worker finish its group after a failure, and kills them soon after Ctrl-C."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._failures = 0
        self._nodes: list[Any] = []

    def pytest_configure_node(self, node: Any) -> None:
        self._nodes.append(node)
        node.workerinput[STOP_FILE] = str(self._stop_file())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._failures += report.failed
        if report.failed and self._failures == self._config.getoption("maxfail"):
            self._stop_file().touch()

    def pytest_keyboard_interrupt(self) -> None:
        self._stop_file().touch()
        for node in self._nodes:
            node.shutdown()
        deadline = time.monotonic() + CLEAN_UP_SECONDS
        for node in self._nodes:
            with suppress(EOFError, node.channel.RemoteError, node.channel.TimeoutError):
                node.channel.waitclose(max(0.0, deadline - time.monotonic()))

    def _stop_file(self) -> Path:
        return self._config._tmp_path_factory.getbasetemp() / "stop"


class Worker:
    """Two groups hold all tests with brokers, so at most two clusters run at once. Any other file is a group."""

    def __init__(self, stop_file: Path) -> None:
        self._stop_file = stop_file
        for name in ("COLUMNS", "LINES"):  # readline exports them in the controller; tests have terminals of their own
            os.environ.pop(name, None)

    @pytest.hookimpl(trylast=True)  # once all markers are set
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items.sort(key=lambda item: not item.get_closest_marker("broker"))  # they take longest, so they start first
        for item in items:
            item.add_marker(pytest.mark.xdist_group(_group(item)))

    def pytest_runtest_teardown(self, item: pytest.Item) -> None:
        if self._stop_file.exists():
            item.session.shouldstop = "the run is stopping"


def _group(item: pytest.Item) -> str:
    if not item.get_closest_marker("broker"):
        return item.nodeid.partition("::")[0]
    return "the shared cluster" if "formed" in item.fixturenames else "brokers of their own"
