"""Connects a supervisor's lasting history to its observations, its volume and its peers.

One thread writes the files, and another asks the peers. So the loop waits for neither, and a dead peer delays no write.
"""

import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.status.incidents.changes import COMMAND_CODES, unfinished_rollout
from rmqcluster.cluster.store.history import EventHistory, HistoryFiles
from rmqcluster.cluster.store.history_exchange import HistoryFetcher
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.sightings import Sightings
from rmqcluster.supervisor.agent.threads import Stepper

REVIEW_SECONDS = 10.0  # how often the history is looked at while no event arrives
LAST_SAVE_SECONDS = 0.2  # how long an exit waits for the disk
BUSY_SECONDS = 60.0  # for this long after an event, the peers are asked more often
BUSY_FETCH_SECONDS = 3.0
IDLE_FETCH_SECONDS = 15.0


class HistoryService:
    """One member's `history`, which is kept in `directory`."""

    def __init__(self, settings: Settings, directory: Path, journal: Journal) -> None:
        self.history = EventHistory()
        self.unfinished_rollout: str | None = None  # for the announcement, from which every status takes it
        self._settings = settings
        self._journal = journal
        self._files = HistoryFiles(self.history, directory)
        self._files_lock = threading.Lock()
        self._fetcher = HistoryFetcher(self.history, settings)
        self._sightings = Sightings()
        self._peers: dict[str, str] = {}  # the address of each one's supervisor
        self._is_unsaved = False
        self._arrived_at = time.monotonic()
        self._writer = Stepper("history files", self._review, journal)
        self._asker = Stepper("history of peers", self._fetch, journal)
        self.steppers = [self._writer, self._asker]
        self.history.on_arrival = self._on_arrival

    def follow(self, snapshot: Snapshot) -> None:
        """Note what has changed with this tick, and where the peers are. This runs on the loop."""
        o = snapshot.observation
        for event in self._sightings.events(o, snapshot.said, datetime.now(UTC).timestamp()):
            self.history.keep(event)
        announced = o.store.announcements if o.store is not None else {}
        members = o.disk.marker.members if o.disk.marker is not None else ()
        peers = {
            node: self._peers.get(node, f"{node.partition('@')[2]}:{self._settings.http_port}") for node in members
        }
        peers |= {node: said.http for node, said in announced.items() if said.http}
        peers.pop(o.me, None)
        if peers != self._peers:
            self._peers = peers
            self._asker.wake()

    def close(self) -> None:
        """Write the last events, unless the disk is slow."""
        writer = threading.Thread(target=self._save, name="last events", daemon=True)
        with suppress(RuntimeError):  # the system cannot start another thread
            writer.start()
            writer.join(LAST_SAVE_SECONDS)

    def _on_arrival(self) -> None:
        self._arrived_at = time.monotonic()
        self._writer.wake()

    def _review(self) -> float:
        now = datetime.now(UTC).timestamp()
        self.unfinished_rollout = unfinished_rollout(self.history.events(COMMAND_CODES), now)
        self._save()
        return REVIEW_SECONDS

    def _save(self) -> None:
        try:
            with self._files_lock:
                self._files.save()
        except OSError as error:
            if not self._is_unsaved:
                self._journal.say(f"the history stays in memory, and on the other members: {error}", kind="trouble")
            self._is_unsaved = True
        else:
            self._is_unsaved = False

    def _fetch(self) -> float:
        for address in self._peers.values():
            self._fetcher.fetch(address)
        return BUSY_FETCH_SECONDS if time.monotonic() - self._arrived_at < BUSY_SECONDS else IDLE_FETCH_SECONDS
