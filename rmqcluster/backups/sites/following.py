"""Lets a standby follow the serving site's points."""

from collections.abc import Callable
from dataclasses import replace

from rmqcluster.backups.deciding.rules import detail
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.sites import mirroring
from rmqcluster.backups.sites.board import STANDBY, BoardView, SiteBoard
from rmqcluster.backups.storing.points.objects import Stored
from rmqcluster.backups.storing.points.point import DEFINITIONS, Point
from rmqcluster.cluster.core.sites import StandbyNews
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import RmqclusterError

RECHECK_SECONDS = 60.0  # The standby's own files may change, and its queues may expire.


class Follower:
    """Keep one for as long as the site is the standby."""

    def __init__(self, board: SiteBoard, site: BackupSite, monotonic: Callable[[], float]) -> None:
        self._board = board
        self._site = site
        self._monotonic = monotonic
        self._opened: set[Stored] = set()  # the packs of the last point that have been read
        self._newest = (0, monotonic())  # a point's number, and since when that is the newest
        self._followed = 0
        self._mirrored = ("", 0.0)  # the checksum of some definitions, and when they were applied
        self._misfit = ""
        self._reported: StandbyNews | None = None

    def step(self, view: BoardView) -> StandbyNews:
        """Follow the newest point, tell the serving site of that, and return the news. Raises StorageFailed."""
        summary = view.tenure.current_point
        if summary is None:
            return StandbyNews(trouble="its destination has no restore point")
        if summary.number != self._newest[0]:
            self._newest = (summary.number, self._monotonic())
        quiet_seconds = round(self._monotonic() - self._newest[1], 1)
        try:
            if summary.number != self._followed or self._is_recheck_due():
                self._follow(self._board.repository.point(summary.number))
            news = StandbyNews(summary.at.timestamp(), detail(self._misfit))
        except StorageFailed:
            raise
        except RmqclusterError as error:
            news = replace(self._reported or StandbyNews(), trouble=detail(f"it cannot follow: {error}"))
        if news != self._reported or STANDBY not in view.names:
            self._board.report(news)
            self._reported = news
        return replace(news, quiet_seconds=quiet_seconds)

    def _is_recheck_due(self) -> bool:
        return self._monotonic() - self._mirrored[1] >= RECHECK_SECONDS

    def _follow(self, point: Point) -> None:
        checksum = point.stored.documents[DEFINITIONS].sha256
        if checksum != self._mirrored[0] or self._is_recheck_due():
            self._misfit = mirroring.follow(self._site, point)
            self._mirrored = (checksum, self._monotonic())
        packs = {pack.stored for pack in point.packs}
        self._opened &= packs
        for stored in sorted(packs - self._opened):
            self._board.repository.reader.content(stored)
            self._opened.add(stored)
        self._followed = point.summary.number
