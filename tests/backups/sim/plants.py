"""Bugs that the simulation has to find. Each replaces a piece of one function's source."""

import inspect
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from rmqcluster.backups.deciding import choosing, copying, expiry, point_requests, rescues, rules, succession
from rmqcluster.backups.reading.leader_reports import QueueReading
from rmqcluster.backups.restoring import restore_mark
from rmqcluster.backups.service.copies import VolumeCopies
from rmqcluster.backups.storing.points import point_list
from rmqcluster.backups.storing.points.aside_upkeep import AsideUpkeep
from rmqcluster.backups.storing.points.mirror import VolumeMirror
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.upkeep import RepositoryUpkeep
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.cluster.core.points import PointsRecord
from rmqcluster.cluster.core.risks import BackupFacts
from rmqcluster.cluster.status import backups as status


class Plant(NamedTuple):
    function: Callable
    right: str
    wrong: str

    def source(self) -> str:
        text = textwrap.dedent(inspect.getsource(self.function))
        assert text.count(self.right) == 1, f"{self.function.__qualname__} has changed; plant the bug anew"
        return text.replace(self.right, self.wrong)

    @contextmanager
    def planted(self) -> Iterator[None]:
        defined: dict = {}
        exec("from __future__ import annotations\n" + self.source(), self.function.__globals__, defined)
        original = self.function.__code__
        planted = defined[self.function.__name__]
        self.function.__code__ = getattr(planted, "fget", planted).__code__
        try:
            yield
        finally:
            self.function.__code__ = original


PLANTS = {
    "clocks order a purge": Plant(rescues._is_before, "listed_at < loss.index", "backup.stamp < loss.at"),
    "an expired witness is forgotten": Plant(rescues._rescue, "if loss.id in each.record.witnesses}", "if False}"),
    "a gap falls back to an older point": Plant(
        rescues._rescue, "None, loss, witness, second_best=reader", "reader, loss, witness"
    ),
    "consumed messages are not announced": Plant(choosing._Chooser._doubts, "if count}", "if False}"),
    "an unfinished restore chooses anew": Plant(choosing.for_queues, "each.stamp == begun", "False"),
    "a successor's messages are offered": Plant(
        choosing.without_successors, "each.cluster_id in own_ids or", "True or"
    ),
    "pins are not carried": Plant(expiry.carried_pins, "(*holding, *", "(*(), *"),
    "a restore does not mark its point": Plant(restore_mark.keep, "backup.manifest.at.timestamp()", "None"),
    "a late mark is overlooked": Plant(RepositoryUpkeep._put_back_needed, "&= self.needed(listing)", "= set()"),
    "shared packs are removed": Plant(RepositoryUpkeep.remove, "if number not in numbers", "if number == highest"),
    "any restore takes the destination": Plant(succession.obstacle, " if is_local else []", ""),
    "a copy starts shovels": Plant(succession.is_copy, "cluster_id not in inventory.own_ids", "False"),
    "missing packs are overlooked": Plant(
        Repository.incomplete, "not pack_lists[number].items() <= sizes.items()", "False"
    ),
    "the service's clock is believed": Plant(BackupFacts.following, "if not (earlier", "if True or not (earlier"),
    "an unknown number is 0": Plant(rules.queue_gaps, "len(omitted) - len(counts)", "0"),
    "messages in motion are dropped": Plant(QueueReading._quorum, 'tuple(self._parts["in_motion"])', "()"),
    "an earlier request's point counts": Plant(
        point_requests.PointWait.look, " and record.answer.token in self._tokens", ""
    ),
    "a purge overlooks a gap": Plant(point_requests.lacking, "queue.omission in UNSAVED or ", ""),
    "clocks expire points": Plant(expiry.running_seconds, ", every_seconds), 3)", ", 10**9), 3)"),
    "only the newest point is copied": Plant(VolumeMirror.follow, "in wanted:", "in wanted[:1]:"),
    "a copy drops what its source lacks": Plant(copying.plan, "expiry.expired(points) - offered", "held - offered"),
    "forked points are dropped": Plant(AsideUpkeep.add_forked, "in (*sorted(packs), *names):", "in ():"),
    "forked points lose their packs": Plant(AsideUpkeep.add_forked, "(*sorted(packs), *names)", "names"),
    "a copy ignores a restore's mark": Plant(VolumeMirror.__init__, "storage, needed_stamps)", "storage, tuple)"),
    "a copy ignores its bound": Plant(VolumeMirror._make_room, "usable_bytes - reserved_bytes", "10**9"),
    "what is set aside takes no room": Plant(PointWriter.__init__, "fit_aside or (", "("),
    "a cramped copy is silent": Plant(VolumeCopies._report, "if self.is_cramped", "if False"),
    "uncopied earlier points are not named": Plant(
        VolumeCopies._report, "self._mirror.aside.names() - aside.manifest_names(volume) or ", ""
    ),
    "what is set aside is not copied": Plant(VolumeCopies.sole_hosts, "copy.sole_host == host", "False"),
    "uncopied earlier points are no warning": Plant(status.risks, " or _left_behind(record)", ""),
    "a lost host's report holds": Plant(copying.reported, " if seconds <= HEARD_SECONDS", ""),
    "any copy counts for the newest point": Plant(
        PointsRecord.is_last_copied.fget,
        " and (self.copy.number, self.copy.at) == (self.last.number, self.last.at)",
        "",
    ),
    "points stay on one host in silence": Plant(PointsRecord.with_copy, "uncopied_since=since", "uncopied_since=now"),
    "a sound copy is not tried": Plant(point_list.read, "if other is not repository", "if False"),
}
