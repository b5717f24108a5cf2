"""Turns `pause_minority` off in a running broker once its metadata is known to be in Khepri.

On Khepri the setting pauses nothing, but makes channels withhold their confirms. A founder or joiner boots with it all
the same, because its metadata store is not known yet. So does a member on Mnesia, which may move to Khepri at any time.
"""

from collections.abc import Callable

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.versions import has_khepri
from rmqcluster.errors import RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal

IDLE_SECONDS = 300.0
RETRY_SECONDS = 15.0


class KhepriWatch:
    """Notices in `follow`, on the loop, that the broker is on Khepri. Another thread changes the setting in `step`."""

    def __init__(
        self, remove_from_file: Callable[[], bool], remove_from_broker: Callable[[], None], journal: Journal
    ) -> None:
        """`remove_from_file` edits the broker's configuration file, and returns whether that had the setting."""
        self._remove_from_file = remove_from_file
        self._remove_from_broker = remove_from_broker
        self._journal = journal
        self._serves_on_khepri = False
        self._broker_has_setting = False
        self._has_failed = False
        self.wake: Callable[[], None] = lambda: None

    def follow(self, o: Observation) -> None:
        """Wake the thread when the observation `o` shows that this member has begun to serve on Khepri."""
        # Only a member counts: any other node may run alone on Khepri, and then join a cluster that is on Mnesia.
        is_member = o.disk.kind is DiskKind.DATA and o.broker.phase is BrokerPhase.READY
        served_on_khepri = self._serves_on_khepri
        self._serves_on_khepri = is_member and has_khepri(o.disk.flags) is True
        if self._serves_on_khepri and not served_on_khepri:
            self.wake()

    def step(self) -> float:
        """Remove the setting from the file, and then from the running broker.

        Return the seconds until the next step.
        """
        if not self._serves_on_khepri:
            return IDLE_SECONDS
        try:
            # Remember the answer for a retry, when the file no longer has the setting.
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
