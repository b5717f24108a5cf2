"""Turns `pause_minority` off in a running broker once its metadata is known to be in Khepri.

A founder and a joiner boot with that setting, since their store is not known yet. So does a member on Mnesia, which
may move to Khepri at any time.
"""

from collections.abc import Callable

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.versions import has_khepri
from rmqcluster.errors import RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal

IDLE_SECONDS = 300.0
RETRY_SECONDS = 15.0


class KhepriWatch:
    def __init__(
        self, remove_from_file: Callable[[], bool], remove_from_broker: Callable[[], None], journal: Journal
    ) -> None:
        """`remove_from_file` returns whether the broker's configuration had the setting."""
        self._remove_from_file = remove_from_file
        self._remove_from_broker = remove_from_broker
        self._journal = journal
        self._serves_on_khepri = False
        self._broker_has_setting = False
        self._has_failed = False
        self.wake: Callable[[], None] = lambda: None

    def follow(self, o: Observation) -> None:
        """Make a step due when a member begins to serve on Khepri. Never blocks."""
        # A node that is no member yet may run alone on Khepri, and then join a cluster on Mnesia.
        is_member = o.disk.kind is DiskKind.DATA and o.broker.phase is BrokerPhase.READY
        served_on_khepri = self._serves_on_khepri
        self._serves_on_khepri = is_member and has_khepri(o.disk.flags) is True
        if self._serves_on_khepri and not served_on_khepri:
            self.wake()

    def step(self) -> float:
        """Remove the setting if the broker has it. Returns the seconds until the next step."""
        if not self._serves_on_khepri:
            return IDLE_SECONDS
        try:
            self._broker_has_setting |= self._remove_from_file()
            if self._broker_has_setting:
                self._remove_from_broker()
        except (RmqclusterError, OSError) as error:
            if not self._has_failed:
                self._journal.say(f"pause_minority is still on, although Khepri needs none: {error}", kind="trouble")
            self._has_failed = True
            return RETRY_SECONDS
        self._broker_has_setting = False
        self._has_failed = False
        return IDLE_SECONDS
