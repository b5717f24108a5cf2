"""The process that forwards a migration's messages. The lease holder's supervisor starts it, by this module's name.

It has a thread and its own connections for each vhost, follows the journal, and ends when that names no vhost.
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

from rmqcluster.base.commands import MIGRATE
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import Signer
from rmqcluster.base.process import prctl
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable, RmqclusterError
from rmqcluster.operate.broker_choice import administrator
from rmqcluster.operate.messages.notes import check_bindings
from rmqcluster.operate.messages.room import MemberRooms
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.journal import ForwarderReport, JournalTrust, Migration
from rmqcluster.operate.session import Session
from rmqcluster.operate.transfer.forwarding import CONNECTION_NAME, Forwarder
from rmqcluster.operate.transfer.holding import HeldMessages
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.vhost_access import vhost_access
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.keeper import JOURNAL_KEYS

FOLLOW_SECONDS, REPORT_SECONDS, RECONNECT_SECONDS, END_SECONDS = 1.0, 10.0, 2.0, 5.0
TROUBLES_MAX = 20
UNAVAILABLE = 503


class VhostLink(threading.Thread):
    """Of one vhost. It connects again for as long as it is not stopped."""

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
        self._session, self._log, self._vhost, self._forwarded = session, log, vhost, forwarded
        self._held = held
        self.migration, self.stopping = migration, threading.Event()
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
        """Not during an alarm: each attempt would publish a message once more."""
        vhost = self._vhost
        if administrator(self._session).get("/api/health/checks/alarms", UNAVAILABLE).get("status") != "ok":
            raise BrokerUnavailable("an alarm stops all publishers here")
        with (
            vhost_access(self._session, vhost) as access,
            Forwarder(
                *(self.migration.servers(vhost), access.servers, self._forwarded, self._held),
                check=lambda queue, _, exchange: check_bindings(access, vhost, queue, exchange),
                room=RoomWatch(MemberRooms(access.admin)),
            ) as forwarder,
        ):
            while not self.stopping.wait(forwarder.step(self.migration.vhosts[vhost])):
                self.is_connected = True
                self.troubles = [printable(f"{vhost} {name}: {words}") for name, words in forwarder.troubles.items()]


class Links:
    def __init__(self, session: Session, log: Journal, signer: Signer) -> None:
        self._session, self._log, self._signer = session, log, signer
        self._links: dict[str, VhostLink] = {}
        self._forwarded: dict[str, Counter[str]] = {}
        self._returns: dict[str, dict[str, int]] = {}
        self._report, self._reported_at = ForwarderReport(), -math.inf
        self._lock = threading.Lock()  # of the report, which links save too

    def follow(self, is_stopping: bool) -> bool:
        """False when there is nothing left to do. Raises BrokerUnavailable; the links go on as they are then."""
        admin = administrator(self._session)
        migration, last = journal.read(admin, self._signer)
        if migration is None or self._report.user not in ("", migration.user):
            return False
        if not self._report.user:
            self._forwarded = {vhost: Counter(counts) for vhost, counts in last.forwarded.items()}
            self._returns = {vhost: dict(counts) for vhost, counts in last.returns.items()}
            self._report = ForwarderReport(migration.user)
        is_signed = migration.trust is not JournalTrust.UNSIGNED
        wanted = migration.vhosts if is_signed and not is_stopping else {}
        if (is_stopping or not migration.vhosts) and not self._links:
            return False
        self._links = {vhost: link for vhost, link in self._links.items() if link.is_alive()}
        for vhost, link in self._links.items():
            if vhost in wanted:
                link.migration = migration
            else:
                link.stopping.set()
        for vhost in wanted.keys() - self._links.keys():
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
                self._report, self._reported_at = report, time.monotonic()
        return True

    def _save_returns(self) -> None:
        with self._lock:
            report = replace(self._report, returns=self._current_returns())
            if report != self._report:
                journal.write_report(administrator(self._session), report)
                self._report = report

    def _current_returns(self) -> dict[str, dict[str, int]]:
        return {vhost: dict(counts) for vhost, counts in dict(self._returns).items()}

    def _current(self, user: str, *, is_signed: bool) -> ForwarderReport:
        connected = sorted(vhost for vhost, link in self._links.items() if link.is_connected)
        troubles = sorted(trouble for link in self._links.values() for trouble in link.troubles)
        if not is_signed:
            troubles = [f"this cluster has not signed its journal. If the migration is yours:  {MIGRATE} --from URL"]
        forwarded = {vhost: dict(counts) for vhost, counts in self._forwarded.items()}
        return ForwarderReport(user, connected, forwarded, troubles[:TROUBLES_MAX], self._current_returns())

    def stop(self) -> None:
        """Each link ends its batch, so that nothing is duplicated."""
        ends_at = time.monotonic() + END_SECONDS
        for link in self._links.values():
            link.stopping.set()
        for link in self._links.values():
            link.join(max(0.0, ends_at - time.monotonic()))


def read_secrets() -> Signer:
    """From the supervisor: the administrator's account into the environment, and the keys of the journal."""
    prctl.hide_memory()
    given = parse_json(sys.stdin.read())
    signer = Signer(tuple(map(Secret, given.pop(JOURNAL_KEYS, "").split())))
    os.environ.update(given)
    return signer


def main() -> None:
    signals = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    signer, session = read_secrets(), Session()
    log = Journal(session.settings.node, os.environ.get("RMQCLUSTER_LOG", ""))
    log.start()
    links, last_trouble = Links(session, log, signer), ""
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
