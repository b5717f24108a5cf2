"""Keeps local points on several hosts: an instance that stands by copies those of the one that works."""

import logging
import math
import shutil
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace

from rmqcluster.backups.deciding import copying
from rmqcluster.backups.service.peers import VolumePeers
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.backups.storing.points import aside
from rmqcluster.backups.storing.points.bound import Bound, PointTooLarge
from rmqcluster.backups.storing.points.mirror import VolumeMirror
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.upkeep import NeededStamps
from rmqcluster.backups.storing.points.writer import CRAMPED_SECONDS
from rmqcluster.cluster.core.points import LastPoint, PointCopy, PointsRecord
from rmqcluster.destinations import piped
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.disk_reserve import DiskSpace
from rmqcluster.destinations.piped import PipedStorage
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import RmqclusterError

# Without a new point, a copy is compared with its source and its bound this often.
ROUND_SECONDS = 60.0
_ASIDE_UNCOPIED = "the points that another host has set aside are not copied"

log = logging.getLogger("backup")


class VolumeCopies:
    """One instance's part in that. Its failures are logged, and never keep a point from being made."""

    def __init__(
        self,
        settings: BackupServiceSettings,
        peers: VolumePeers,
        needed_stamps: NeededStamps,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        assert isinstance(settings.destination, DirectoryDestination)
        assert settings.local_limit_bytes is not None
        self._host = settings.host
        self._key = settings.key
        self._path = settings.destination.path
        self._peers = peers
        self._monotonic = monotonic
        self._alarm_bytes = self._lost_points = 0
        storage = DirectoryStorage(self._path, self._disks)
        bound = Bound(storage, settings.local_limit_bytes, is_chosen=settings.is_limit_chosen)
        self._mirror = VolumeMirror(storage, settings.key, bound, needed_stamps, self._note_cramped)
        self._source: tuple[str, PipedStorage, Repository] | None = None  # the instance, its volume and its points
        self._followed: tuple[str, LastPoint | None] | None = None  # what the record said at the last round
        self._heard: dict[str, tuple[PointCopy, float]] = {}  # each other host's last report, and when it came
        self._due_at = self._renewed_at = 0.0
        self._cramped_at = -math.inf
        self._last_said: dict[str, str] = {}

    @property
    def is_cramped(self) -> bool:
        """Whether the bound has lately cost this volume a copied point, or one that was set aside."""
        return self._monotonic() - self._cramped_at < CRAMPED_SECONDS

    def close(self) -> None:
        self._leave_source()
        self._peers.close()

    def follow(self, record: PointsRecord) -> None:
        """Copy the points of the instance that this record names, if it has news or a round is due."""
        self._serve()
        self._alarm_bytes = record.alarm_bytes
        # Waiting for the answer of a lost host would delay taking over from it.
        is_silent, self._renewed_at = record.renewed_at == self._renewed_at, record.renewed_at
        if self._followed == (record.instance, record.last) and (is_silent or self._monotonic() < self._due_at):
            return
        self._followed = (record.instance, record.last)
        with self._logging("copy", f"the points of {record.host} are not copied"), ExitStack() as on_failure:
            on_failure.callback(self._tidy)
            on_failure.callback(self._leave_source)
            # An instance of an earlier release, or one with another destination, serves nothing.
            if record.is_offered:
                self._copy(record)
                on_failure.pop_all()
        self._due_at = self._monotonic() + ROUND_SECONDS

    def catch_up(self, record: PointsRecord | None) -> None:
        """Before this instance works, copy any later points from another host, so that their series goes on."""
        self._serve()
        self._leave_source()
        self._followed = None
        self._peers.copies.clear()
        # What was reported to this host's earlier instance holds until there has been time to repeat it.
        copy = record.copy if record and record.host == self._host else None
        self._heard = {copy.host: (copy, self._monotonic())} if copy else {}
        self._alarm_bytes = record.alarm_bytes if record else 0
        last = (record.last.number, record.last.at) if record and record.last else None
        with self._logging("copy", "later points of another host are not copied"), ExitStack() as stack:
            own = self._mirror.repository.listing().points
            if last and copying.has_point(own, *last):
                return
            sources = {
                host: Repository(stack.enter_context(closing(volume)), self._key)
                for host, volume in self._peers.reach().items()
            }
            others = {}
            for host, source in sources.items():
                with suppress(RmqclusterError):
                    others[host] = source.listing().points
            if (best := copying.ahead(own, others, last)) is not None:
                log.info("copying the later points of %s, to go on from them", best)
                self._mirror.follow(sources[best])

    def fit_aside(self, other_bytes: int) -> int:
        """See `AsideUpkeep.fit`. The working instance calls this for each point."""
        with self._logging("aside", "the points that were set aside cannot be expired"):
            return self._mirror.aside.fit(other_bytes)
        return 0

    def sole_hosts(self) -> set[str]:
        """Return the hosts that have reported, since the last `news`, that they have points which this one lacks.

        If a point that was set aside is damaged here, that is any host that has reported.
        """
        is_damaged = bool(self._mirror.aside.damaged)
        return {host for host, copy in list(self._peers.copies.items()) if copy.sole_host == host or is_damaged}

    def copy_aside(self, hosts: Collection[str]) -> None:
        """Copy what these hosts have set aside into the working instance's volume, from which all others copy it."""
        with self._logging("fork", _ASIDE_UNCOPIED), ExitStack() as stack:
            volumes = {host: stack.enter_context(closing(volume)) for host, volume in self._peers.reach().items()}
            for host in sorted(volumes.keys() & hosts):
                self._mirror.aside.copy(volumes[host])

    def news(self) -> tuple[bool, PointCopy | None]:
        """Return whether another host may copy this one's points, and the newest copy that one has reported."""
        self._serve()
        now = self._monotonic()
        self._heard |= {host: (self._peers.copies.pop(host), now) for host in list(self._peers.copies)}
        return self._peers.exist, copying.reported({copy: now - at for copy, at in self._heard.values()})

    def _copy(self, record: PointsRecord) -> None:
        if self._source is None or self._source[0] != record.instance:
            self._leave_source()
            volumes = self._peers.reach()
            volume = volumes.pop(record.host, None)
            for other in volumes.values():
                other.close()
            if volume is None:
                raise StorageFailed(f"its backup service does not answer. Let this host reach its port {piped.PORT}")
            self._source = (record.instance, volume, Repository(volume, self._key))
        _, volume, source = self._source
        if record.lost_points != self._lost_points:  # A new point may have the number of one that has vanished.
            source.forget()
            self._lost_points = record.lost_points
        try:
            newest = self._mirror.follow(source)
        except PointTooLarge:
            self._note_cramped()
            self._report(volume, PointCopy(self._host, 0, 0))
            raise
        if newest:
            sole_host = record.host
            with self._logging("fork", _ASIDE_UNCOPIED):
                sole_host = "" if self._mirror.aside.copy(volume) else sole_host
            self._report(volume, PointCopy(self._host, newest.number, newest.at.timestamp(), sole_host=sole_host))
            self._say("source", f"keeping a copy of the points of {record.host}")

    def _report(self, volume: PipedStorage, copy: PointCopy) -> None:
        """Tell the working instance of this copy, of any lack of room, and of earlier points that it lacks."""
        if self._mirror.aside.names() - aside.manifest_names(volume) or self._mirror.has_more:
            copy = replace(copy, sole_host=self._host)
        self._peers.tell_copied(volume, replace(copy, cramped_host=self._host if self.is_cramped else ""))

    def _note_cramped(self) -> None:
        self._cramped_at = self._monotonic()

    def _tidy(self) -> None:
        with self._logging("bound", "the copy of the points cannot be kept within its bound"):
            self._mirror.tidy()

    def _serve(self) -> None:
        with self._logging("port", "this volume is not served"):
            if self._peers.exist:
                self._peers.serve()

    def _leave_source(self) -> None:
        source, self._source = self._source, None
        if source is not None:
            source[1].close()

    def _disks(self) -> list[DiskSpace]:
        """Assume that a member shares this disk. Only the working instance can ask the brokers for their disks."""
        with suppress(OSError):
            return [DiskSpace("", shutil.disk_usage(self._path).free, self._alarm_bytes)]
        return []

    @contextmanager
    def _logging(self, topic: str, consequence: str) -> Iterator[None]:
        try:
            yield
        except RmqclusterError as error:
            self._say(topic, f"{consequence}: {error}")
            self._last_said.pop("source", None)
        except Exception as error:
            if self._say(topic, f"{consequence}: {type(error).__name__}"):
                log.exception("please report this")
        else:
            self._last_said.pop(topic, None)

    def _say(self, topic: str, text: str) -> bool:
        is_news = self._last_said.get(topic) != text
        self._last_said[topic] = text
        if is_news:
            log.info("%s", text)
        return is_news
