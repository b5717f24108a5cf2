"""Works out the record of losses that a new point carries, and the earlier points that it keeps from expiring."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import NamedTuple

from rmqcluster.backups.deciding import rescues, rules
from rmqcluster.backups.deciding.rescues import Candidate
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.storing.points.point import PointContents
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.cluster.core.queues.purges import PlacedLoss


class Settled(NamedTuple):
    record: LossRecord
    pins: list[Pin]  # the new ones


def settle_losses(
    repository: Repository,
    listing: PointListing,
    contents: PointContents,
    before: Sequence[HeldQueue],
    known: Sequence[PlacedLoss],
    brokers_time: Callable[[], float],
) -> Settled:
    """`known` are the losses that the brokers have named after the cut, and `before` the previous point's queues.

    A disappearance gets the `brokers_time`, since it is put in order with the losses that those have timed.
    """
    inventory, at = contents.inventory, contents.manifest.at
    own = listing.of_cluster(inventory.own_ids)
    earlier = repository.loss_record(own)
    fresh = rescues.unsettled(LossRecord(tuple(known)), earlier)
    is_own_turn = own.points[-1:] == listing.points[-1:]
    if is_own_turn and (gone := rules.disappeared(fresh, before, contents.queues)):
        fresh += rules.disappearances(gone, brokers_time())
    # Points follow each other closely, so no time counts as uncovered.
    told = LossRecord(tuple(fresh), since=0)
    new = Candidate.of(at, inventory.cluster_id, [queue.saved for queue in contents.queues], told)
    queues = {(loss.vhost, loss.queue) for loss in fresh}
    stamps = [point.at.timestamp() for point in listing.points]
    for searched in (listing.only(rules.candidates(listing.points)), listing):
        history = repository.queue_history(queues.__contains__, searched) if queues else {}
        numbered = repository.candidates(searched, history, inventory.own_ids)
        points = dict(zip(numbered, rescues.as_seen_by(inventory.own_ids, numbered.values()), strict=True))
        record = rescues.record_for(new, earlier, list(points.values()), set(stamps))
        witnesses = {loss.id: record.witnesses[loss.id].stamp for loss in fresh if loss.id in record.witnesses}
        if set(witnesses.values()).issubset(stamps[-rules.SEARCHED_POINTS :]):
            break
    found = rescues.find(list(points.values()), replace(new, record=record, series=repository)) if witnesses else []
    new_rescues = (rescue for rescue in found if rescue.loss and rescue.loss.id in witnesses)
    return Settled(record, list(rules.pins(new_rescues, {point: number for number, point in points.items()})))


def kept_points(
    repository: Repository, listing: PointListing, contents: PointContents, unsaved: Collection[QueueName]
) -> set[int]:
    """Return the earlier points that have what the new one lacks."""
    searched = listing.only(rules.candidates(listing.points))
    history = repository.queue_history(unsaved.__contains__, searched) if unsaved else {}
    return rules.kept(contents.gaps, unsaved, listing.points, history)
