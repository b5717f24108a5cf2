"""One cluster for many tests, until one of them fails: the next one gets a cluster of its own."""

from collections.abc import Callable, Iterator
from typing import Any, Protocol, TypeVar

import pytest

from tests.support.clusters.cluster import Cluster


class Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=Closable)
MADE = pytest.StashKey[dict[str, Any]]()
SPOILED = pytest.StashKey[bool]()


def shared(
    request: pytest.FixtureRequest,
    make: Callable[[], C],
    among: type[pytest.Module] | type[pytest.Session] = pytest.Module,
) -> C:
    """What `make` gave to the test before, as long as none has failed since. `among` whom; it ends with them."""
    owner = request.node.getparent(among)
    if MADE not in owner.stash:
        owner.stash[MADE] = {}
        owner.addfinalizer(lambda: _close(owner))
    if owner.stash.get(SPOILED, False):
        owner.stash[SPOILED] = False
        _close(owner)
    made = owner.stash[MADE]
    if request.fixturename not in made:
        made[request.fixturename] = make()
    return made[request.fixturename]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Imported by each conftest. What a failed test's nodes said last is shown with it."""
    report = yield
    if report.failed:  # in its set-up or clean-up, too
        for among in (pytest.Module, pytest.Session):
            item.getparent(among).stash[SPOILED] = True
        report.sections += [("the nodes", one.describe()) for one in Cluster.living]
    return report


def _close(owner: pytest.Module | pytest.Session) -> None:
    made = owner.stash[MADE]
    while made:
        made.popitem()[1].close()
