"""Keeps the *janitor* running in this member's broker, and copies its notes into the history.

The janitor is Erlang code that we load into the broker, where it removes the temporary queues of a lost member, and
guards the broker and its links. Once started, it works without the supervisor. It is started only in a confirmed member
that is on Khepri and has a suitable version of RabbitMQ, and not during an adoption.
"""

from collections.abc import Callable, Iterator

from rmqcluster.base.config.policy import Removal
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.queues.temporary import JanitorNote
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.versions import KHEPRI, can_run_janitor
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.agent.journal import Journal

RENEW_SECONDS = 300.0
RETRY_SECONDS = 5.0
# The pauses between readings of the janitor's notes after a member came or went. There are several, because the
# broker misses a silent member some seconds before the janitor drops the link to it.
FOLLOW_UP_SECONDS = (5.0, 5.0, 5.0, 15.0, 45.0)


class JanitorWatch:
    """Works out in `follow`, on the loop, how the janitor should run. Another thread applies that in `step`."""

    def __init__(
        self,
        ensure: Callable[..., list[JanitorNote]],
        removal: Removal | None,
        journal: Journal,
        node: str,
        submit: Callable[[Event], None],
    ) -> None:
        """`ensure` starts or reconfigures the janitor, and returns its notes.

        It takes the three switches of `janitor.ensure`. `submit` queues an event for the history.
        """
        self._ensure = ensure
        self._removal = removal
        self._journal = journal
        self._node = node
        self._submit = submit
        self._may_be_paused = True  # until Redis has been read, assume that the operator has paused the cluster
        self._running: frozenset[str] | None = None  # the nodes that the broker last saw running
        self._pauses: Iterator[float] = iter(())
        self._recorded = (0.0, 0)  # the boot and the serial number of the last note in the history
        # The broker's boot time and whether there may be a pause, or None if no janitor should be started.
        self._wanted: tuple[float, bool] | None = None
        self._has_failed = False
        self.wake: Callable[[], None] = lambda: None

    def follow(self, o: Observation) -> None:
        """Wake the thread after a boot, when a pause begins or ends, and when a member comes or goes.

        The loop calls this with every observation `o`, and it never blocks.
        """
        if o.store is not None:
            self._may_be_paused = o.store.paused is not None
        is_same_boot = self._wanted is not None and self._wanted[0] == o.broker.since
        is_member = is_same_boot or (o.broker.phase is BrokerPhase.READY and evidence.membership_confirmed(o))
        can_have_janitor = can_run_janitor(o.broker.version) and KHEPRI in (o.disk.flags or ()) and not o.disk.adopting
        wanted = None
        if is_member and can_have_janitor:
            wanted = (o.broker.since, self._may_be_paused)
        running = o.view.running if o.view is not None else self._running
        has_changed = self._running not in (None, running)
        self._running = running
        if has_changed:
            self._pauses = iter(FOLLOW_UP_SECONDS)
        if has_changed or wanted != self._wanted:
            self._wanted = wanted
            self.wake()

    def step(self) -> float:
        """Start or renew the janitor, and record its new notes. Return the seconds until the next step."""
        wanted = self._wanted
        if wanted is None:
            return RENEW_SECONDS
        booted_at, may_be_paused = wanted
        removes_queues = self._removal is not Removal.NEVER
        removes_unreachable = self._removal is Removal.UNREACHABLE and not may_be_paused
        try:
            notes = self._ensure(removes_unreachable, removes_queues=removes_queues, drops_links=not may_be_paused)
        except CommandFailed as error:
            if not self._has_failed and wanted == self._wanted:
                self._journal.say(f"the broker's janitor is not set up yet: {error}", kind="trouble")
            self._has_failed = True
            return RETRY_SECONDS
        self._has_failed = False
        for note in notes:
            if (booted_at, note.serial) > self._recorded:
                self._recorded = (booted_at, note.serial)
                self._submit(Event(self._node, note.kind, note.text))
        return next(self._pauses, RENEW_SECONDS)
