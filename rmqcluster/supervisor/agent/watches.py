"""The supervisor's small periodic checks: of its certificates, of its peers' host names, and of `pause_minority`.

Each has a method `step`, which a thread of its own calls, and which returns the seconds until the next call.
"""

import socket
import time
from collections.abc import Callable
from dataclasses import replace

from rmqcluster.base.config.certificates import Validity, validities
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.cluster.core.certificates import TlsState, is_near_end
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.core.risks import DAY_SECONDS, RiskKind
from rmqcluster.cluster.core.versions import has_khepri
from rmqcluster.errors import RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal

CERTIFICATES_SECONDS = 60.0
LOOKUP_SECONDS = 5.0
# A name is reported only after this many failed lookups in a row, because Swarm publishes a container's name only
# after its first health check.
FAILED_LOOKUPS_MIN = 3
KHEPRI_IDLE_SECONDS = 300.0
KHEPRI_RETRY_SECONDS = 15.0


class CertificateWatch:
    """Tracks in `state`, which the supervisor announces, when this member's TLS certificates expire.

    It covers the member's own certificate, its CAs, and the optional public certificate for outside clients. The files
    are read once a minute, because they may be renewed while the member runs, and when one expires.
    """

    def __init__(self, tls: TlsSettings, unix_seconds: Callable[[], float] = time.time) -> None:
        self._tls = tls
        self._unix_seconds = unix_seconds
        self.state = TlsState(tls.mode.value)

    def step(self) -> float:
        """Read the certificates and update `state`."""
        now = self._unix_seconds()
        own_chain = validities(self._tls)
        public_chain = validities(TlsSettings(cert=self._tls.public_cert))
        chains = {
            RiskKind.CERTIFICATE: own_chain[:1],
            RiskKind.CA: own_chain[1:],
            RiskKind.PUBLIC_CERTIFICATE: public_chain,
        }
        expiring = tuple(
            kind.value for kind, chain in chains.items() if any(is_near_end(kind, *validity, now) for validity in chain)
        )
        # If a file could not be read, it is unknown what is about to expire, which None stands for.
        all_were_read = own_chain and (public_chain or self._tls.public_cert is None)
        own_days, ca_days, public_days = (_days_left(chain, now) for chain in chains.values())
        ends = {kind: min(validity.not_after for validity in chain) for kind, chain in chains.items() if chain}
        expired = tuple(kind.value for kind, end in ends.items() if end <= now)
        state = TlsState(self._tls.mode.value, own_days, ca_days, public_days)
        self.state = replace(state, expiring=expiring, expired=expired) if all_were_read else state
        return min([CERTIFICATES_SECONDS, *(end - now for end in ends.values() if end > now)])


def _days_left(chain: list[Validity], now: float) -> int | None:
    """Return the whole days until the first of these certificates expires, or None if there is none."""
    return min((max(0, int((validity.not_after - now) // DAY_SECONDS)) for validity in chain), default=None)


def resolves(host: str) -> bool:
    """Tell whether a host name resolves. This blocks for as long as the system's resolver takes."""
    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (socket.gaierror, UnicodeError):
        return False
    except OSError:
        return True  # a local error, such as a lack of descriptors, says nothing about the name
    return True


class NameWatch:
    """Finds node names that this host cannot resolve, because a broker would wait for such a peer in silence."""

    def __init__(self, snapshot: Callable[[], Snapshot | None], lookup: Callable[[str], bool] = resolves) -> None:
        self._snapshot = snapshot
        self._resolves = lookup
        self._failures: dict[str, int] = {}

    def step(self) -> float:
        """Look up the host of each node that our broker does not see running, and count its failures in a row."""
        failed = [node for node in self._unseen_nodes() if not self._resolves(node.partition("@")[2])]
        self._failures = {node: self._failures.get(node, 0) + 1 for node in failed}
        return LOOKUP_SECONDS

    def trouble(self) -> str:
        """Describe the names that keep failing, for the announcement. Returns "" if there are none."""
        nodes = ", ".join(node for node, count in self._failures.items() if count >= FAILED_LOOKUPS_MIN)
        return f"the host name of {nodes} does not resolve on its host" if nodes else ""

    def _unseen_nodes(self) -> list[str]:
        """Return the announced nodes, including this one, that our broker does not see running.

        Nodes without a running supervisor are left out, because on Swarm the name of a stopped container never
        resolves.
        """
        snapshot = self._snapshot()
        if snapshot is None:
            return []
        observation = snapshot.observation
        announced = {observation.me, *(observation.store.announcements if observation.store is not None else ())}
        return sorted(announced - (observation.view.running if observation.view is not None else frozenset()))


class KhepriWatch:
    """Turns `pause_minority` off in a running broker once `follow`, on the loop, sees that it is on Khepri.

    On Khepri the setting pauses nothing, but makes channels withhold their confirms. A founder or joiner boots with it
    all the same, because its metadata store is not known yet. So does a member on Mnesia, which may move at any time.
    """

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
        """Remove the setting from the file, and then from the running broker."""
        if not self._serves_on_khepri:
            return KHEPRI_IDLE_SECONDS
        try:
            # Remember the answer for a retry, when the file no longer has the setting.
            self._broker_has_setting |= self._remove_from_file()
            if self._broker_has_setting:
                self._remove_from_broker()
        except (RmqclusterError, OSError) as error:
            if not self._has_failed:
                self._journal.say(f"pause_minority is still on, although Khepri needs none: {error}", kind="trouble")
            self._has_failed = True
            return KHEPRI_RETRY_SECONDS
        self._broker_has_setting = False
        self._has_failed = False
        return KHEPRI_IDLE_SECONDS
