"""Compares what the product does and says with the ledger. Each check raises Violation, with the promise's number.

RP1  Points come by themselves, also after any fault has ended.
RP2  A point has just the messages that were in its queues, or were on their way.
RP3  A whole restore brings back all queues of its point.
RP6  What a point lacks is a gap, and an unknown number is not 0.
RP7  A local volume keeps its bound.
RP8  The last points stay, and so does the last one before a loss. Only the bound removes them, with a warning.
RP9  A restore that is repeated brings all messages of its point, and few of them twice.
RP10 A loss is undone from this cluster's last point before it, and the plan names what may have been consumed.
     Our own purge has a point with all that it removes, or warns.
RP11 Only a takeover makes another cluster the writer, or starts shovels there.
RP12 What is listed can be restored, and the status names points that are lost or have stopped.

What a point costs (RP4) and its encryption (RP5) are tested in `tests/backups/points`.
"""

import json
import math
import re
from collections import Counter
from datetime import UTC, datetime
from functools import lru_cache
from itertools import takewhile

from rmqcluster.backups.storing.points.objects import Damaged
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.moments import in_both_zones
from rmqcluster.cluster.core.points import GapKind, ObstacleKind
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.status.backups import LATE_SECONDS, gap_words
from rmqcluster.errors import CommandFailed
from tests.backups.sim.cluster import CLASSIC, RECORD_BYTES, Cluster
from tests.backups.sim.ledger import Cut, Loss, Violation, require
from tests.backups.sim.place import Connection, Place
from tests.backups.sim.process import KEY, parsed_record
from tests.backups.sim.world import BATCH_MESSAGES, EVERY_SECONDS, KEPT_POINTS, Outcome, World

_NAMES_A_LOSS = re.compile(r"(was purged|was deleted|had disappeared).*This is the last backup from before that")
_DOUBTFUL = re.compile(r"up to ([\d,]+) of its messages may have been consumed")
ROOMY_BYTES = 10**8  # No seed fills a volume with this limit.
SLACK_SECONDS = 45  # until the record is renewed, and the lease holder has read it


def exists(point: Cut) -> bool:
    return any(place.folders(point) for place in point.places)


def opened(objects: dict[str, bytes], number: int, prefix: str = "") -> Point:
    """Open a point among these objects, even while their place is away."""
    place = Place("a volume")
    place.share = objects
    return Repository(Connection(place, prefix=prefix), KEY).point(number)


def source_of(world: World, outcome: Outcome) -> Cut | None:
    """Return the point that a restore has named as its backup."""
    records = set(outcome.written)

    def likelihood(point: Cut) -> tuple[bool, bool, bool, int]:
        """Two clusters, two instances or a clock that was set back may have made a point in the same second."""
        saved = {(queue, entry.record) for queue, entries in point.entries.items() for entry in entries}
        return records <= saved, point.stamp in outcome.marked, point.cluster == outcome.cluster, point.arrived

    named = (
        point
        for point in world.ledger.points
        if any(
            f"The backup is the point of {_moment(point.stamp)}, in {at.name}" in outcome.said for at in point.places
        )
    )
    return max(named, key=likelihood, default=None)


@lru_cache(maxsize=256)
def _moment(stamp: float) -> str:
    return in_both_zones(datetime.fromtimestamp(stamp, UTC))


def check_protected(world: World, queue: str, answer: dict, began: int) -> None:
    """Judge what `purge` has said about its point. It asked at this place in the ledger's order."""
    if answer["warnings"]:
        return
    made = [point for point in world.ledger.points if point.number == answer["point"] and point.began > began]
    require(made, "RP10", f"point {answer['point']} has not begun after the request")
    ready = {entry for entry in world.shop.queues[queue].ready if entry.order < began}
    require(ready <= set(made[-1].entries.get(queue, ())), "RP10", f"point {answer['point']} lacks {queue} in silence")


def check_listed_points(world: World) -> None:
    outcome = world.list_points()
    if '"points"' not in outcome.said:
        return
    rows = json.JSONDecoder().raw_decode(outcome.said[outcome.said.index('{\n  "points"') :])[0]["points"]
    for row in rows:
        host, _, folder = row["place"].removesuffix(")").partition(" (")
        place = world.places[host]
        if row.get("damaged"):
            require(place.is_tampered, "RP12", f"point {row['number']} is damaged, though nobody has touched it")
            require(outcome.code, "RP12", "the list has a damaged point, and exits with 0")
        elif place.is_mounted:
            try:
                _check_contents(world, opened(place.share, row["number"], folder and f"{folder}/"))
            except CommandFailed as error:
                has_rotted = isinstance(error, Damaged) and place.harmed.get(error.name) == math.inf
                require(has_rotted, "RP12", f"point {row['number']} is listed, but {error}")


def _check_contents(world: World, point) -> None:
    cut = next(
        each for each in reversed(world.ledger.late + world.ledger.points) if each.stamp == point.summary.at.timestamp()
    )
    found: dict[str, bytes] = {}
    for batch in point.batches():
        name = point.queues[batch.queue].saved.name
        found[name] = found.get(name, b"") + batch.records
    for saved in point.saved_queues:
        if saved.name == CLASSIC:
            words = "".join(gap_words(gap) for gap in point.summary.gaps if gap.kind == GapKind.CLASSIC)
            is_true = "unknown" in words if saved.left_out is None else bool(words) == bool(saved.left_out)
            require(is_true, "RP6", f"{point} lacks {saved.left_out} messages, and says: {words}")
        elif saved.omission:
            kinds = {gap.kind for gap in point.summary.gaps}
            require(kinds & {GapKind.UNREADABLE, GapKind.TOO_LARGE}, "RP6", f"{point} lacks {saved.name} in silence")
        else:
            expected = b"".join(entry.record for entry in cut.entries.get(saved.name, ()))
            is_same = found.get(saved.name, b"") == expected and saved.messages * RECORD_BYTES == len(expected)
            require(is_same, "RP2", f"{point} has other messages of {saved.name} than there were")


def can_know_order(world: World, cluster: Cluster) -> bool:
    """Whether the product can know the true order of all losses and points."""
    return cluster.places_losses and not any(place.is_tampered for place in world.places.values())


def saved_before(world: World, loss: Loss) -> Cut | None:
    """Return the last point before a loss, if that has any of the messages which the loss has removed."""
    point = world.ledger.last_before(loss)
    return point if point and not loss.removed.isdisjoint(point.entries.get(loss.queue, ())) else None


def check_choice(
    world: World, cluster: Cluster, queue: str, outcome: Outcome, began: int, *, is_repeated: bool
) -> None:
    """Judge a `restore --queue` without a time, which began at this place in the ledger's order."""
    losses = [loss for loss in world.ledger.losses if (loss.cluster, loss.queue) == (cluster.name, queue)]
    known = [loss for loss in losses if loss.is_known and loss.order < began]
    point = source_of(world, outcome)
    is_calm = cluster.is_reachable and all(
        each.is_mounted and not each.is_away for each in world.places.values() if not each.is_destroyed
    )
    is_exact = can_know_order(world, cluster) and is_calm
    if point is None:
        wanted = saved_before(world, known[-1]) if known and known[-1] is losses[-1] else None
        is_replaced = any(each.cluster != cluster.name for each in world.ledger.points)
        if is_exact and wanted and exists(wanted) and wanted.arrived < began and outcome.code is not None:
            is_named = f"in the point of {_moment(wanted.stamp)}, type" in outcome.said
            is_found = _is_undone(cluster, wanted, queue) or (
                is_named and (is_replaced or _unplaced_gaps(world, wanted, queue))
            )
            is_found = is_found or _is_rightly_unsure(world, known, outcome)
            require(is_found, "RP10", f"point {wanted.number} was not found: {outcome.said}")
        return
    earlier_own = any(
        each.cluster == cluster.name and each.arrived < point.arrived and exists(each) for each in world.ledger.points
    )
    require(point.cluster == cluster.name or not earlier_own, "RP10", f"{point.cluster}'s messages: {outcome.said}")
    if "from this backup is unfinished" in outcome.said and point.stamp in outcome.marked and is_repeated:
        return  # Its first run was judged, and `check_completed` requires the same point.
    if not (named := _NAMES_A_LOSS.search(outcome.said)):
        require(not (known and is_exact), "RP10", f"no loss is named: {outcome.said}")
        return
    entries = point.entries.get(queue)
    if entries is None:  # It has repeated the previous point's messages, since the queue had no leader.
        require("COULD NOT BE READ" in outcome.said or outcome.code != 0, "RP6", f"no gap is named: {outcome.said}")
        require(_DOUBTFUL.search(outcome.said), "RP10", f"old messages come back unannounced: {outcome.said}")
        return
    # While a queue does not change, the points of two hosts are as good as each other.
    known_sets = [set(world.ledger.points), _traceable(world)]
    known_sets += [among - _unplaced_gaps(world, point, queue) for among in known_sets]
    lasts = [world.ledger.last_before(loss, among) for among in known_sets for loss in losses]
    undone = [last for last in lasts if last and last.entries.get(queue) == entries]
    # The brokers do not report the deletion of a queue that was emptied first.
    if is_exact and all(loss.is_known for loss in losses) and named[1] != "had disappeared":
        require(undone, "RP10", f"point {point.number} is not the last one before any loss: {outcome.said}")
    removed = set().union(*(loss.removed for loss in losses))
    consumed = sum(entry not in removed for entry in entries)
    if is_exact and named[1] != "had disappeared" and all(loss.row and "index" in loss.row for loss in losses):
        require(consumed < len(entries), "RP10", f"only consumed messages come back: {outcome.said}")
    announced = int(match[1].replace(",", "")) if (match := _DOUBTFUL.search(outcome.said)) else 0
    require(consumed <= announced, "RP10", f"{consumed} consumed messages come back: {outcome.said}")


def _is_rightly_unsure(world: World, losses: list[Loss], outcome: Outcome) -> bool:
    """Tell whether a refusal names a point after which the log has as many entries as a loss has removed messages."""
    return any(
        f"in the point of {_moment(point.stamp)}, type" in outcome.said
        and loss.row.get("index", 0) - point.indexes.get(loss.queue, math.inf) > (loss.row["messages"] or math.inf)
        for loss in losses
        for point in world.ledger.points
        if "all of which may have come after" in outcome.said
    )


def _unplaced_gaps(world: World, point: Cut, queue: str) -> set[Cut]:
    """Return other hosts' points that could not read the queue, and that a wrong clock puts on the wrong side of this.

    Such a point has no place in the queue's log, so nothing else orders the two.
    """
    return {
        other
        for other in world.ledger.points
        if other.place is not point.place
        and queue not in other.entries
        and (other.began < point.began) != (other.stamp < point.stamp)
    }


def _traceable(world: World) -> set[Cut]:
    """Return the points that exist, and those from which they went on. Nothing can tell of any other."""
    found: set[Cut] = set()
    for point in reversed(world.ledger.late + world.ledger.points):
        if point in found or exists(point):
            found |= {point, point.parent or point}
    return found


def _is_undone(cluster: Cluster, point: Cut, queue: str) -> bool:
    return any((queue, entry.record) in cluster.written for entry in point.entries[queue][:1])


def check_completed(world: World, runs: list[Outcome], queues: list[str] | None, promise: str = "RP9") -> None:
    """Judge the runs of one restore, between which nobody has touched its queues. Only the last was undisturbed."""
    begun = next((run for run in runs if run.written), None)
    point = begun and source_of(world, begun)
    if point is None or any(place.is_tampered for place in point.places):
        return
    require(runs[-1].code == 0, promise, f"a restore from point {point.number} cannot be completed: {runs[-1].said}")
    written = Counter(row for run in runs for row in run.written)
    for queue in point.entries.keys() & (queues or point.entries):
        expected = Counter((queue, entry.record) for entry in point.entries[queue])
        require(not expected - written, promise, f"{(expected - written).total()} messages of {queue} are missing")
        twice = sum(count for row, count in (written - expected).items() if row[0] == queue)
        require(twice <= 2 * BATCH_MESSAGES * (len(runs) - 1), promise, f"{twice} messages of {queue} came twice")


def check_plan(planned: Outcome, done: Outcome) -> None:
    """Judge a plan by the undisturbed restore that has followed it at once."""
    if planned.code == 0 and done.code and "is missing" in done.said:
        raise Violation("RP12", f"the plan has exited with 0, and then: {done.said}")
    if planned.code and done.code == 0:
        raise Violation("RP12", f"the restore has worked, though its plan said: {planned.said}")


def check_status(world: World) -> None:
    said, risks = world.status()
    record = parsed_record(world.shop.points_record)
    if record is None:
        return
    require(not record.obstacle or record.obstacle.kind != ObstacleKind.FAULT, "RP1", f"it fails: {record.obstacle}")
    own = [point for point in world.ledger.points if point.cluster == "shop"]
    if own and said.last_point:
        age_seconds = world.now - own[-1].seconds
        require(said.last_point.age_seconds >= age_seconds - SLACK_SECONDS, "RP12", f"{age_seconds:.0f} s: {said.text}")
        is_late = age_seconds > EVERY_SECONDS + LATE_SECONDS + SLACK_SECONDS
        require(not is_late or RiskKind.POINTS in risks, "RP12", f"no point for {age_seconds:.0f} s, and no warning")


def check_kept(world: World) -> None:
    for place in world.places.values():
        own = [point for point in world.ledger.points if point.place is place]
        wanted = [point for point in world.ledger.points[-KEPT_POINTS:] if point in own]
        if can_know_order(world, world.shop):
            saved = [(saved_before(world, loss), loss.queue) for loss in world.ledger.losses if loss.is_known]
            wanted += [point for point, queue in saved if point in own and not is_saved_again(own, point, queue)]
        for point in wanted:
            if not exists(point) and not any(each.is_tampered for each in point.places):
                keepers = [each.name for each in point.places if not is_tight(each) and each.wiped < point.arrived]
                require(not keepers, "RP8", f"point {point.number} of {place.name} has expired in {keepers}")


def is_tight(place: Place) -> bool:
    """Tell whether a volume may have had to remove points for its bound."""
    return place.limit_bytes is not None and (place.limit_bytes < ROOMY_BYTES or place.was_full)


def is_saved_again(points: list[Cut], point: Cut, queue: str) -> bool:
    """Tell whether a point is gone, but one that could not read the queue afterwards still has the same messages."""
    if exists(point):
        return False
    expected = b"".join(entry.record for entry in point.entries[queue])
    for later in filter(exists, takewhile(lambda each: queue not in each.entries, points[points.index(point) + 1 :])):
        repeated = opened(later.beside, later.number)
        numbers = [number for number, held in enumerate(repeated.queues) if held.saved.name == queue]
        if b"".join(batch.records for batch in repeated.batches(numbers)) == expected:
            return True
    return False


def check_alive(world: World, since_seconds: float) -> None:
    """Require a point since this time, at which all faults had ended."""
    last = world.ledger.points[-1] if world.ledger.points else None
    require(
        last and last.seconds > since_seconds, "RP1", f"no point is made: {world.status()[0].text}, {world.status()[1]}"
    )
    # That warning hides those of gaps, damage and missing copies.
    stopped = world.status()[1].get(RiskKind.POINTS)
    require(last.cluster != "shop" or not stopped, "RP12", f"points come, but it says: {stopped}")
