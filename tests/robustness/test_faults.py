"""Every fault, one after another, on a long-lived and lived-in cluster of each kind.

One alone: `pytest tests/robustness -k khepri_e8_`.
"""

from contextlib import ExitStack, contextmanager
from random import Random

import pytest
from lived_in import LivedIn

from .faults import FAULTS
from .kinds import KINDS
from .scene import Scene
from .traffic import Traffic
from .validator import await_whole, validated

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1200)]


class Site:
    """A cluster that has been lived in, and its traffic."""

    def __init__(self, driver):
        self.driver = driver
        await_whole(driver)
        self.traffic = Traffic(driver.servers())
        self.home = LivedIn(driver.servers, lambda: driver.management(driver.nodes()[0], 60))
        self.home.move_in()


class Sites:
    """Keeps one cluster until a scenario fails on it, or needs another kind."""

    def __init__(self):
        self._ends, self._kind, self._site = ExitStack(), None, None

    @contextmanager
    def use(self, kind):
        if kind is not self._kind:
            self.close()
        with self._ends as ends:
            site, self._site = self._site, None
            self._kind, site = kind, site or Site(ends.enter_context(kind.start()))
            yield site
            self._ends, self._site = ends.pop_all(), site

    def close(self):
        """What was put there before the first fault has to be there after the last."""
        with self._ends:
            site, self._site = self._site, None
            if site:
                site.home.assert_intact()


@pytest.fixture(scope="module")
def sites():
    sites = Sites()
    yield sites
    sites.close()


def scenario(kind, fault):
    marks = [pytest.mark.xdist_group(kind.name)]
    marks += [pytest.mark.proves(*fault.proves)] if fault.proves else []
    marks += [pytest.mark.release] if fault.strike in kind.in_release else []
    marks += [pytest.mark.alone] if kind.is_alone else []
    return pytest.param(kind, fault, marks=marks, id=f"{kind.name}_{fault.name}")


@pytest.mark.parametrize(
    ("kind", "fault"), [scenario(kind, fault) for kind in KINDS for fault in FAULTS if kind.can_bear(fault)]
)
def test_fault(sites, kind, fault):
    with sites.use(kind) as site:
        with validated(site.driver, site.traffic) as allowance:
            fault.strike(Scene(site.driver, allowance, Random(f"{kind.name} {fault.name}")))
        site.home.assert_waiting()
