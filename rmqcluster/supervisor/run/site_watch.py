"""Follows whether this member's broker admits applications. See `cluster/core/sites.py`."""

from collections.abc import Callable
from typing import Any

from rmqcluster.broker.node import site_gate
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from rmqcluster.errors import BrokerUnavailable, CommandFailed

LOOK_SECONDS = 0.5
WAIT_SECONDS = 30.0  # for a change, inside the broker


class SiteWatch:
    """A thread of its own calls `step`."""

    def __init__(self, read_json: Callable[..., Any], observed: Callable[[], Observation | None]) -> None:
        self._read_json = read_json
        self._observed = observed
        self._known: tuple[float | None, str] = (None, "")  # a boot, and its last phase
        self._boot_without_gate: float | None = None

    def phase(self) -> str:
        """Return the gate's phase, or "" if that is unknown."""
        o, (boot, phase) = self._observed(), self._known
        return phase if o is not None and o.broker.phase is BrokerPhase.READY and o.broker.since == boot else ""

    def step(self) -> float:
        o = self._observed()
        if o is None or o.broker.phase is not BrokerPhase.READY or o.broker.since == self._boot_without_gate:
            return LOOK_SECONDS
        phase = None
        if MESSAGE_BACKUPS.works_on(o.broker.version):
            try:
                expression = site_gate.phase_after(self.phase(), WAIT_SECONDS)
                phase = self._read_json(expression, deadline_seconds=2 * WAIT_SECONDS)
            except (CommandFailed, BrokerUnavailable):
                return 4 * LOOK_SECONDS
        self._boot_without_gate = None if phase else o.broker.since
        self._known = (o.broker.since, phase or SiteRole.SERVING)
        return 0
