"""The program that moves a migration's messages from the source (the old broker) into this cluster.

The lease holder's supervisor starts it by this module's name. It keeps reading the migration's journal (`journal.py`),
and if that is signed, runs a *link* for each vhost that is listed there: a thread with its own connections. It writes a
report beside the journal. It exits on a signal, or when the journal is gone, names no vhost or is another migration's.

The class `Journal` that is imported here is the supervisor's log, and has nothing to do with that journal.
"""

import math
import os
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import closing, suppress
from dataclasses import replace

from rmqcluster.access.broker_choice import administrator
from rmqcluster.access.session import Session
from rmqcluster.base.commands import MIGRATE
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import Signer
from rmqcluster.base.process import prctl
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable, RmqclusterError
from rmqcluster.operate.messages.notes import check_bindings
from rmqcluster.operate.messages.room import MemberRooms
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.journal import ForwarderReport, JournalTrust, Migration
from rmqcluster.operate.transfer.forwarding import CONNECTION_NAME, Forwarder
from rmqcluster.operate.transfer.holding import HeldMessages
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.vhost_access import vhost_access
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.keeper import JOURNAL_KEYS

FOLLOW_SECONDS = 1.0  # between readings of the journal
REPORT_SECONDS = 10.0  # an unchanged report is written again after this long
RECONNECT_SECONDS = 2.0
END_SECONDS = 5.0  # how long the links get to stop
TROUBLES_MAX = 20  # in one report
UNAVAILABLE = 503  # the HTTP status of a health check that fails


class VhostLink(threading.Thread):
    """The thread that forwards one vhost's messages. It reconnects after every failure, until `stopping` is set.

    It counts the messages of each queue in `forwarded`. `held` has the messages that this cluster has refused, which
    stay unacknowledged at the source.
    """

    def __init__(
        self,
        session: Session,
        log: Journal,
        vhost: str,
        migration: Migration,
        forwarded: Counter[str],
        held: HeldMessages,
    ) -> None:
        super().__init__(name=f"link {vhost}", daemon=True)
        self._session = session
        self._log = log
        self._vhost = vhost
        self._forwarded = forwarded
        self._held = held
        self.migration = migration
        self.stopping = threading.Event()
        self.is_connected = False
        self.troubles: list[str] = []

    def run(self) -> None:
        with closing(self._held):
            while not self.stopping.is_set():
                try:
                    self._forward()
                except RmqclusterError as error:
                    self.troubles = [printable(f"{self._vhost}: {error}")]
                except Exception as error:
                    self.troubles = [printable(self._log.bug(f"the link of {self._vhost}", error))]
                self.is_connected = False
                self.stopping.wait(RECONNECT_SECONDS)

    def _forward(self) -> None:
        """Connect to both brokers, and forward messages until the link is stopped or fails.

        It does not begin during an alarm in this cluster, because each attempt would then publish one more duplicate.
        """
        vhost = self._vhost
        if administrator(self._session).get("/api/health/checks/alarms", UNAVAILABLE).get("status") != "ok":
            raise BrokerUnavailable("an alarm stops all publishers here")
        with (
            vhost_access(self._session, vhost) as access,
            Forwarder(
                *(self.migration.servers(vhost), access.servers, self._forwarded, self._held),
                check=lambda queue, _, exchange: check_bindings(access, vhost, queue, exchange),
                room=RoomWatch(MemberRooms(access.admin, session=self._session)),
            ) as forwarder,
        ):
            while not self.stopping.wait(forwarder.step(self.migration.vhosts[vhost])):
                self.is_connected = True
                self.troubles = [
                    printable(f"{vhost} {name}: {trouble}") for name, trouble in forwarder.troubles.items()
                ]


class Links:
    """Keeps one link running for each vhost in the journal, and writes the forwarder's report."""

    def __init__(self, session: Session, log: Journal, signer: Signer) -> None:
        self._session = session
        self._log = log
        self._signer = signer
        self._links: dict[str, VhostLink] = {}
        self._forwarded: dict[str, Counter[str]] = {}
        self._returns: dict[str, dict[str, int]] = {}
        self._report = ForwarderReport()
        self._reported_at = -math.inf
        self._lock = threading.Lock()  # guards the report, which the links' threads save too

    def follow(self, is_stopping: bool) -> bool:
        """Read the journal, start and stop links to match it, and update the report.

        With `is_stopping`, or if the journal is unsigned, all links are told to stop. Returns False when the forwarder
        has nothing left to do. Raises BrokerUnavailable; if the journal could not be read, the links go on unchanged.
        """
        admin = administrator(self._session)
        migration, stored_report = journal.read(admin, self._signer)
        if migration is None or self._report.user not in ("", migration.user):
            return False
        if not self._report.user:  # On the first call, continue with the counts of the previous forwarder.
            self._forwarded = {vhost: Counter(counts) for vhost, counts in stored_report.forwarded.items()}
            self._returns = {vhost: dict(counts) for vhost, counts in stored_report.returns.items()}
            self._report = ForwarderReport(migration.user)
        is_signed = migration.trust is not JournalTrust.UNSIGNED
        wanted_vhosts = migration.vhosts if is_signed and not is_stopping else {}
        if (is_stopping or not migration.vhosts) and not self._links:
            return False
        self._links = {vhost: link for vhost, link in self._links.items() if link.is_alive()}
        for vhost, link in self._links.items():
            if vhost in wanted_vhosts:
                link.migration = migration
            else:
                link.stopping.set()
        for vhost in wanted_vhosts.keys() - self._links.keys():
            counts = self._forwarded.setdefault(vhost, Counter())
            held = HeldMessages(CONNECTION_NAME, self._returns.setdefault(vhost, {}), self._save_returns)
            self._links[vhost] = VhostLink(self._session, self._log, vhost, migration, counts, held)
            self._links[vhost].start()
        with self._lock:
            report = self._current(migration.user, is_signed=is_signed)
            for trouble in set(report.troubles) - set(self._report.troubles):
                self._log.say(f"migration: {trouble}", kind="trouble")
            if report != self._report or time.monotonic() > self._reported_at + REPORT_SECONDS:
                journal.write_report(admin, report)
                self._report = report
                self._reported_at = time.monotonic()
        return True

    def _save_returns(self) -> None:
        """Write the report at once if the counts of requeued messages have changed, so that they survive a kill."""
        with self._lock:
            report = replace(self._report, returns=self._current_returns())
            if report != self._report:
                journal.write_report(administrator(self._session), report)
                self._report = report

    def _current_returns(self) -> dict[str, dict[str, int]]:
        return {vhost: dict(counts) for vhost, counts in dict(self._returns).items()}

    def _current(self, user: str, *, is_signed: bool) -> ForwarderReport:
        """Return a report of the links' present state."""
        connected = sorted(vhost for vhost, link in self._links.items() if link.is_connected)
        troubles = sorted(trouble for link in self._links.values() for trouble in link.troubles)
        if not is_signed:
            troubles = [f"this cluster has not signed its journal. If the migration is yours:  {MIGRATE} --from URL"]
        forwarded = {vhost: dict(counts) for vhost, counts in self._forwarded.items()}
        return ForwarderReport(user, connected, forwarded, troubles[:TROUBLES_MAX], self._current_returns())

    def stop(self) -> None:
        """Stop all links, and wait up to END_SECONDS for them to finish their batches, which avoids duplicates."""
        ends_at = time.monotonic() + END_SECONDS
        for link in self._links.values():
            link.stopping.set()
        for link in self._links.values():
            link.join(max(0.0, ends_at - time.monotonic()))


def read_secrets() -> Signer:
    """Read the secrets that the supervisor sends on standard input, and return the signer for the journal.

    All but the journal's keys, such as the administrator's account, are put into the environment.
    """
    prctl.hide_memory()
    secrets = parse_json(sys.stdin.read())
    signer = Signer(tuple(map(Secret, secrets.pop(JOURNAL_KEYS, "").split())))
    os.environ.update(secrets)
    return signer


def main() -> None:
    signals = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    signer = read_secrets()
    session = Session()
    log = Journal(session.settings.node, os.environ.get("RMQCLUSTER_LOG", ""))
    log.start()
    links = Links(session, log, signer)
    last_trouble = ""
    while True:
        try:
            if not links.follow(is_stopping=False):
                break
            last_trouble = ""
        except RmqclusterError as error:
            if last_trouble != (last_trouble := str(error)):
                log.say(f"migration: its journal cannot be followed: {error}", kind="trouble")
        if signal.sigtimedwait(signals, FOLLOW_SECONDS):
            break
    links.stop()
    with suppress(RmqclusterError):
        links.follow(is_stopping=True)
    log.stop()


if __name__ == "__main__":
    main()
