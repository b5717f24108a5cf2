"""Keeps the janitor running in this member's broker. Once started, it needs no supervisor."""

from collections.abc import Callable

from rmqcluster.agent.journal import Journal
from rmqcluster.core import evidence as e
from rmqcluster.core.model import BrokerPhase, Observation
from rmqcluster.core.queues.temporary import Removal
from rmqcluster.core.versions import KHEPRI, can_run_janitor
from rmqcluster.errors import CommandFailed

RENEW_SECONDS = 300.0
RETRY_SECONDS = 5.0


class JanitorWatch:
    def __init__(self, ensure: Callable[[bool], None], removal: Removal | None, journal: Journal) -> None:
        """`ensure` takes whether the queues of an unreachable member are removed too."""
        self._ensure = ensure
        self._removal = removal
        self._journal = journal
        self._is_paused = False
        self._wanted: tuple[float, bool] | None = None  # since when the broker serves, and the argument of `ensure`
        self._has_failed = False
        self.wake: Callable[[], None] = lambda: None

    def follow(self, o: Observation) -> None:
        """Make a step due if the broker has booted, or a pause has begun or ended. Never blocks."""
        if o.store is not None:
            self._is_paused = o.store.paused is not None
        is_same_boot = self._wanted is not None and self._wanted[0] == o.broker.since
        is_member = is_same_boot or (o.broker.phase is BrokerPhase.READY and e.membership_confirmed(o))
        is_fit = can_run_janitor(o.broker.version) and KHEPRI in (o.disk.flags or ()) and not o.disk.adopting
        wanted = None
        if is_member and is_fit and self._removal is not Removal.NEVER:
            wanted = (o.broker.since, self._removal is Removal.UNREACHABLE and not self._is_paused)
        if wanted != self._wanted:
            self._wanted = wanted
            self.wake()

    def step(self) -> float:
        """Start or renew the janitor. Returns the seconds until the next step."""
        wanted = self._wanted
        if wanted is None:
            return RENEW_SECONDS
        try:
            self._ensure(wanted[1])
        except CommandFailed as error:
            if not self._has_failed and wanted == self._wanted:
                self._journal.say(f"the removal of temporary queues is not set up yet: {error}", kind="trouble")
            self._has_failed = True
            return RETRY_SECONDS
        self._has_failed = False
        return RENEW_SECONDS
