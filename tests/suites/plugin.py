"""A pytest plugin through which the runner lists tests and picks some, also in the workers of pytest-xdist."""

import json
import os
import time
from dataclasses import asdict
from pathlib import Path

import pytest

from tests.suites.catalog import DEADLINE, LISTING, PLUGIN, SELECTION, Case

LAST_START = pytest.StashKey[float]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[LAST_START] = float(os.environ.get(DEADLINE, "inf"))
    if SELECTION in os.environ:
        config.option.maxfail = 0  # `make test` stops at its first failure, but the runner wants every result


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Unlike ids on the command line, this keeps the order, and is quick with thousands of them."""
    if selection := os.environ.get(SELECTION):
        selected = set(json.loads(Path(selection).read_text()))
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in selected])
        items[:] = [item for item in items if item.nodeid in selected]


def pytest_collection_finish(session: pytest.Session) -> None:
    if listing := os.environ.get(LISTING):
        Path(listing).write_text(json.dumps([asdict(_case(item)) for item in session.items]))
    for name in (*PLUGIN, LISTING, SELECTION, DEADLINE):  # they are not meant for a pytest that a test starts
        os.environ.pop(name, None)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> bool | None:
    """Pass over a test once the time is up. It gets no report, so its record stays as it is."""
    return True if time.time() >= item.config.stash[LAST_START] else None


def _case(item: pytest.Item) -> Case:
    groups = {mark.args[0] if mark.args else mark.kwargs["name"] for mark in item.iter_markers("xdist_group")}
    return Case(
        item.nodeid,
        markers=sorted({mark.name for mark in item.iter_markers()}),
        group="_".join(sorted(groups)),  # as pytest-xdist joins them
        proves=[number for mark in item.iter_markers("proves") for number in mark.args],
    )
