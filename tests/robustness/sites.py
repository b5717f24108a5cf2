"""Long-lived clusters: one serves scenario after scenario, until one of them fails on it."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Generic, TypeVar

from tests.support.drivers.driver import Driver
from tests.support.drivers.traffic import Traffic
from tests.support.drivers.validator import await_whole
from tests.support.lived_in import LivedIn

MANAGEMENT_SECONDS = 60.0
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Site:
    """A cluster that has been lived in, and its traffic."""

    kind: str
    driver: Driver
    traffic: Traffic
    home: LivedIn


@contextmanager
def lived_in_site(kind: str, start: Callable[[], AbstractContextManager[Driver]]) -> Iterator[Site]:
    """What was put there before the first scenario has to be there after the last."""
    with start() as driver:
        await_whole(driver)
        traffic = Traffic(driver.servers())
        home = LivedIn(driver.servers, lambda: driver.management(driver.nodes()[0], MANAGEMENT_SECONDS))
        home.move_in()
        yield Site(kind, driver, traffic, home)
        home.assert_intact()


class LongLived(Generic[T]):
    """Holds one thing at a time. An error in a block that uses it ends it, and the next block gets a new one."""

    def __init__(self) -> None:
        self._ends = ExitStack()
        self._held: T | None = None

    @contextmanager
    def use(self, fits: Callable[[T], bool], start: Callable[[], AbstractContextManager[T]]) -> Iterator[T]:
        """What it holds if that fits, else what `start` gives."""
        if self._held is not None and not fits(self._held):
            self.close()
        held, self._held = self._held, None
        with self._ends as ends:
            held = held if held is not None else ends.enter_context(start())
            yield held
            self._ends, self._held = ends.pop_all(), held

    def close(self) -> None:
        self._held = None
        self._ends.close()
