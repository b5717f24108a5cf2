"""The supervisor's small periodic checks: of certificates, peers' host names, `pause_minority` and the janitor.

Each has a method `step`, which a thread of its own calls, and which returns the seconds until the next call.

The janitor is Erlang code that we load into the broker, where it removes the temporary queues of a lost member, and
guards the broker and its links. Once started, it works without the supervisor. It is started only in a confirmed member
that is on Khepri and has a suitable version of RabbitMQ, and not during an adoption.
"""

import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

from rmqcluster.base.config.certificates import Validity, validities
from rmqcluster.base.config.policy import Removal
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.queues.temporary import JanitorNote
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.core.risks import DAY_SECONDS, RiskKind, TlsState, is_near_end
from rmqcluster.cluster.core.versions import KHEPRI, can_run_janitor, has_khepri
from rmqcluster.errors import CommandFailed, RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal

CERTIFICATES_SECONDS = 60.0
LOOKUP_SECONDS = 5.0
# A name is reported only after this many failed lookups in a row, because Swarm publishes a container's name only
# after its first health check.
FAILED_LOOKUPS_MIN = 3
KHEPRI_IDLE_SECONDS = 300.0
KHEPRI_RETRY_SECONDS = 15.0

JANITOR_RENEW_SECONDS = 300.0
JANITOR_RETRY_SECONDS = 5.0
# The pauses between readings of the janitor's notes after a member came or went. There are several, because the
# broker misses a silent member some seconds before the janitor drops the link to it.
JANITOR_FOLLOW_UP_SECONDS = (5.0, 5.0, 5.0, 15.0, 45.0)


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
            self._pauses = iter(JANITOR_FOLLOW_UP_SECONDS)
        if has_changed or wanted != self._wanted:
            self._wanted = wanted
            self.wake()

    def step(self) -> float:
        """Start or renew the janitor, and record its new notes. Return the seconds until the next step."""
        wanted = self._wanted
        if wanted is None:
            return JANITOR_RENEW_SECONDS
        booted_at, may_be_paused = wanted
        removes_queues = self._removal is not Removal.NEVER
        removes_unreachable = self._removal is Removal.UNREACHABLE and not may_be_paused
        try:
            notes = self._ensure(removes_unreachable, removes_queues=removes_queues, drops_links=not may_be_paused)
        except CommandFailed as error:
            if not self._has_failed and wanted == self._wanted:
                self._journal.say(f"the broker's janitor is not set up yet: {error}", kind="trouble")
            self._has_failed = True
            return JANITOR_RETRY_SECONDS
        self._has_failed = False
        for note in notes:
            if (booted_at, note.serial) > self._recorded:
                self._recorded = (booted_at, note.serial)
                self._submit(Event(self._node, note.kind, note.text))
        return next(self._pauses, JANITOR_RENEW_SECONDS)
