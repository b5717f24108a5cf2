"""Makes one restore point after the other, from the definitions, a cut, the task database and the sealed directory."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial

from rmqcluster import __version__
from rmqcluster.backups.deciding import point_requests, rules, succession
from rmqcluster.backups.message_saving import PROPERTIES_BYTES, schedulers_queues
from rmqcluster.backups.model.batches import READABLE_TYPES, Omission
from rmqcluster.backups.model.contents import Inventory, QueueName
from rmqcluster.backups.model.exported import Exported
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.message_choice import BacklogSurvey
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.reading.cut import cut
from rmqcluster.backups.reading.definitions import DefinitionsCache
from rmqcluster.backups.service import extras, protection
from rmqcluster.backups.service.access import BrokerAccess
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.backups.sites.board import BoardView, SiteBoard
from rmqcluster.backups.sites.keeper import SiteKeeper, SiteStep
from rmqcluster.backups.storing.points.draft import Draft
from rmqcluster.backups.storing.points.point import PointContents
from rmqcluster.backups.storing.points.repository import PointListing
from rmqcluster.backups.storing.points.writer import Expired, FitAside, PointWriter
from rmqcluster.base.text import printable
from rmqcluster.broker.node.purge_detector import known_losses, unix_time
from rmqcluster.cluster.core.points import Obstacle, ObstacleKind, PointsRecord
from rmqcluster.cluster.core.queues.helpers import PREFIX as HELPER_PREFIX
from rmqcluster.cluster.core.sites import SiteReading
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.disk_reserve import DiskSpace
from rmqcluster.destinations.registry import open_storage
from rmqcluster.errors import RmqclusterError
from rmqcluster.tasks.storage.schema import LANDMARK


class Obstructed(RmqclusterError):
    """This cluster must not write to the destination now."""

    def __init__(self, obstacle: Obstacle) -> None:
        super().__init__(obstacle.kind)
        self.obstacle = obstacle


@dataclass(frozen=True, slots=True)
class Made:
    summary: PointSummary
    new_pins: Sequence[Pin]
    used_takeover: str
    lacking: tuple[str, ...] | None  # see `PointAnswer`


class PointMaker:
    """Keep one for a whole turn, since it remembers what it has read. Methods raise RmqclusterError."""

    def __init__(
        self,
        settings: BackupServiceSettings,
        access: BrokerAccess,
        database: extras.Database,
        fit_aside: FitAside | None = None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._access = access
        self._tasks = extras.TaskSaver(database)
        self._disks: list[DiskSpace] = []
        self._storage = open_storage(settings.destination, lambda: self._disks)
        limit_bytes, is_chosen = settings.local_limit_bytes, settings.is_limit_chosen
        self._writer = PointWriter(
            self._storage,
            settings.key,
            limit_bytes,
            access.needed_stamps,
            is_limit_chosen=is_chosen,
            fit_aside=fit_aside,
        )
        self._definitions = DefinitionsCache()
        self._may_expire = False
        self._used_takeover = ""
        self._holder: str | None = None
        board = SiteBoard(self._writer.repository, self._storage)
        self._keeper = SiteKeeper(board, access.site(), access.brokers, database, monotonic)

    @property
    def alarm_bytes(self) -> int:
        """The most free space that a member's disk alarm demands, or 0 if the disks were not read."""
        return max((disk.limit_bytes for disk in self._disks), default=0)

    def close(self) -> None:
        self._storage.close()

    def keep_site(self, reading: SiteReading, said: PointsRecord) -> SiteStep:
        """Do what the site's role demands before a point, and return whether one is due."""
        self._may_expire = False
        if self._settings.is_local:
            return self._keeper.step_alone(reading)
        has_written = bool(said.last and said.last.place == rules.detail(self._settings.place))
        running = self._definitions.read(self._access.session, self._access.brokers()).inventory
        step = self._keeper.step(reading, running, has_written=has_written)
        if not step.is_point_due:
            self._writer.forget_expected()
        return step

    def after_point(self, step: SiteStep, made: Made) -> str:
        """See `SiteKeeper.after_point`."""
        return self._keeper.after_point(step.state, step.view, made.summary) if step.view else ""

    def make(
        self,
        confirm_turn: Callable[[], None],
        said: PointsRecord,
        progress: Callable[[int], None],
        view: BoardView | None = None,
    ) -> Made:
        """Add a point. `confirm_turn` is called before the first write and before the last.

        `said` is what the service has told the cluster so far. `progress` gets the number of messages read. A `view`
        of the destination that was just taken saves listing that again.
        """
        self._may_expire = False
        self._used_takeover = said.used_takeover
        confirm_turn()
        brokers = self._access.brokers()
        before = self._definitions.read(self._access.session, brokers)
        self._holder = view.tenure.holder if view and view.tenure.terms else None
        self._require_leave(before.inventory, view.listing.points if view else ())
        listing = view.listing if view else self._writer.repository.listing()
        last = said.last if said.last and said.last.place == rules.detail(self._settings.place) else None
        founder = "" if last or self._settings.is_local else listing.founder
        self._require_leave(before.inventory, listing.points, founder)
        if last:
            self._require_points(listing)
            self._writer.expect(last.number)
        self._may_expire = True
        estimates = self._estimates(brokers, before.inventory)
        draft = self._writer.begin(listing, before.inventory.cluster_id)
        try:
            contents, held = self._read(brokers, draft, before, listing.points, draft.too_large(estimates), progress)
            known = known_losses(brokers.evaluate)
            repository, previous = self._writer.repository, draft.previous.queues if draft.previous else ()
            brokers_time = partial(unix_time, brokers.evaluate)
            record, pins = protection.settle_losses(repository, listing, contents, previous, known or (), brokers_time)
            if known is not None or pins:
                contents = replace(contents, loss_record=record)
            pins += succession.pins(contents.inventory, listing.points)
            unsaved = {queue.key for queue in held if queue.saved.omission in rules.UNSAVED}
            kept = protection.kept_points(repository, listing, contents, unsaved)
            confirm_turn()
            summary = draft.commit(contents, self._settings.every_seconds, pins, kept)
        except Obstructed:
            self._may_expire = False
            raise
        takeover = succession.takeover(before.inventory)
        lacking = point_requests.lacking((queue.saved for queue in held), {queue.key for queue in contents.queues})
        return Made(summary, pins, takeover.token if takeover else said.used_takeover, lacking)

    def expire(self) -> Expired | None:
        """Remove what has expired. Does nothing unless the last `make` has found that the points are this cluster's."""
        return self._writer.expire() if self._may_expire else None

    def _require_leave(self, inventory: Inventory, points: Sequence[PointSummary] = (), founder: str = "") -> None:
        is_local, token, holder = self._settings.is_local, self._used_takeover, self._holder
        if obstacle := succession.obstacle(
            inventory, points, is_local=is_local, used_token=token, founder=founder, holder=holder
        ):
            raise Obstructed(obstacle)

    def _require_points(self, listing: PointListing) -> None:
        """Refuse a destination that has had points and is blank now, as the mount point of an absent share is."""
        if not (listing.points or listing.is_labelled or self._settings.is_local):
            advice = "If it is a share, mount it. To begin again there, run up once with BACKUP=0"
            text = f"the points in {printable(self._settings.place, 120)} are gone. {advice}"
            raise Obstructed(Obstacle(ObstacleKind.DESTINATION, text))

    def _read(
        self,
        brokers: Brokers,
        draft: Draft,
        before: Exported,
        points: Sequence[PointSummary],
        too_large: set[QueueName],
        progress: Callable[[int], None],
    ) -> tuple[PointContents, list[HeldQueue]]:
        """Return the point's contents, and all queues that the cut has found, including any that the point drops."""
        omissions = dict.fromkeys(too_large, Omission.NOT_CHOSEN)
        omissions |= dict.fromkeys(schedulers_queues(before.inventory), Omission.TASKS)
        at = datetime.now(UTC)
        held = cut(
            brokers, draft.held_queues(), draft.store, lambda key: omissions.get(key) or _of_helper(key), progress
        )
        held = [queue for queue in held if not _of_helper(queue.key)]
        after = self._definitions.read(self._access.session, brokers)
        self._require_leave(after.inventory, points)
        # A queue that was deleted since the cut is only in the earlier reading, and a new one only in the later.
        keys = {queue.key for queue in held}
        exported = min((after, before), key=lambda reading: len(keys - reading.queues))
        exported = replace(exported, is_converting=before.is_converting or after.is_converting)
        inventory = exported.inventory
        undefined = keys - exported.queues
        has_landmark = any(row.get("name") == LANDMARK for row in inventory.rows("exchanges"))
        tasks, task_gaps = self._tasks.save(draft, is_expected=has_landmark)
        directory, directory_gaps = extras.sealed_directory(self._settings.sealed_directory)
        gaps = [*rules.queue_gaps([queue.saved for queue in held], inventory)]
        gaps += [*rules.definition_gaps(exported, undefined), *task_gaps, *directory_gaps]
        manifest = Manifest(
            at,
            inventory.cluster_id,
            __version__,
            inventory.version,
            tasks.dumped if tasks else None,
            inventory.internal_exchanges_included,
            inventory.is_exact,
            MESSAGE_BACKUPS.works_on(inventory.version),
        )
        queues = [queue for queue in held if queue.key not in undefined]
        return PointContents(manifest, inventory, queues, tasks, directory, gaps), held

    def _estimates(self, brokers: Brokers, inventory: Inventory) -> dict[QueueName, int]:
        """Return the queues' sizes, and note the members' disks. Only a directory as destination needs either."""
        if not isinstance(self._settings.destination, DirectoryDestination):
            return {}
        if not MESSAGE_BACKUPS.works_on(inventory.version):
            return {}
        survey = BacklogSurvey.of(brokers.call({"verb": "survey"}))
        self._disks = survey.disks
        return {
            key: (queue.size_bytes or 0) + PROPERTIES_BYTES * (queue.messages or 0)
            for key, queue in survey.queues.items()
            if queue.type in READABLE_TYPES
        }


def _of_helper(key: QueueName) -> Omission | None:
    """Leave out a conversion's helper queues, which no definitions of a backup have."""
    return Omission.NOT_CHOSEN if key[1].startswith(HELPER_PREFIX) else None
