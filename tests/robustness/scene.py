"""What a fault is, and what it works with."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers import traffic
from tests.support.drivers.driver import Driver, Finished
from tests.support.drivers.observer import Observer
from tests.support.drivers.validator import Allowance

SOON_SECONDS = 30.0  # for what takes a heartbeat or two


class Unfit(Exception):
    """The fault would harm this cluster for good, and has not struck."""


class Scene:
    """A whole cluster under traffic. A fault need not end what it causes: the validator does."""

    def __init__(self, driver: Driver, allowance: Allowance, random: Random) -> None:
        self.driver, self.random, self.ledger = driver, random, allowance.ledger
        self.seen, self.nodes, self.ttl = Observer(driver), driver.nodes(), driver.ttl_seconds
        self.began = self.seen.last_event()
        self._restarted = allowance.restarted

    def may_restart(self, *nodes: str) -> None:
        """The validator fails if the broker of any other member is started again."""
        self._restarted.update(nodes)

    def kill(self, *nodes: str) -> None:
        self.may_restart(*nodes)
        self.driver.kill(*nodes)

    def goes_on(self, seconds: float = SOON_SECONDS) -> None:
        traffic.goes_on(self.ledger, seconds)

    def ask(self, *words: str) -> Finished:
        """An operation, asked for as often as another one is under way. Fails unless it succeeds."""

        def answer() -> Finished | None:
            finished = self.driver.run(*words)
            return None if finished.returncode == ExitCode.TRY_AGAIN else finished

        finished = wait_until(answer, PATIENCE_SECONDS, f"{words[0]} gets its turn")
        assert finished.returncode == 0, f"{' '.join(words)}: {finished.stdout}{finished.stderr}"
        return finished

    def others(self, *nodes: str) -> list[str]:
        return [node for node in self.nodes if node not in nodes]

    def any_but(self, *nodes: str) -> str:
        return self.random.choice(self.others(*nodes))

    def any_without_classic_queues(self) -> str:
        homes = self.seen.homes_of_classic_queues(self.nodes[0])
        if not self.others(*homes):
            raise Unfit("every member has a classic queue, which would be lost with its disk")
        return self.any_but(*homes)

    def master(self) -> str:
        return wait_until(self.seen.master, SOON_SECONDS, "a master is named")

    def lease_holder(self) -> str:
        return wait_until(self.seen.lease_holder, SOON_SECONDS, "a member holds the lease")

    def await_unregistered(self, node: str, seconds: float) -> None:
        wait_until(lambda: node not in self.seen.registered(), seconds, f"{node} is taken out of Redis")

    def await_members(self, *nodes: str) -> None:
        wait_until(lambda: all(map(self.seen.is_member, nodes)), PATIENCE_SECONDS, f"{nodes} are members")


@dataclass(frozen=True, slots=True)
class Fault:
    """Its name begins with its row of the failure matrix."""

    strike: Callable[[Scene], None]
    needs: tuple[type[Driver], ...] = ()
    proves: tuple[str, ...] = ()  # beside those of the validator
    in_chaos: bool = False  # it leaves a majority, and is fit for an operator's own cluster
    takes_machine: bool = False  # it would also strike the tests beside it

    @property
    def name(self) -> str:
        return self.strike.__name__
