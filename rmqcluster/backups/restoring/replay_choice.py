"""Chooses what `replay` takes from the replay log, and what `restore` takes to undo a purge or a deletion exactly."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from rmqcluster.backups.deciding import choosing
from rmqcluster.backups.deciding.choosing import BackupOffer, refusal
from rmqcluster.backups.deciding.rescues import Candidate, Rescue
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import Inventory, needed_stamps
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay import reports, unfinished
from rmqcluster.backups.replay.model import Found, Reason, ReplayQuery, SoughtLoss
from rmqcluster.backups.replay.selection import ReplaySelection
from rmqcluster.backups.replay.survey import MARGIN_MS
from rmqcluster.backups.replay.unfinished import BegunReplay, ReplayMark, ReplaySpan
from rmqcluster.backups.restoring import restore_mark, sources
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.backups.storing.points.point_list import ListedPoint, PointList
from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import Command, with_names
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import Say, printable
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused, RmqclusterError, WrongArgument

NAME = "the replay log"
# A loss is sought so far from its time, and then further, since that time is by another member's clock.
SEARCHED_MS = (15_000, 900_000)
GAPS_REMEMBERED = 3  # of each replay, since the record of all has to fit into a global parameter
_ABANDON = Command("restore --abandon")


def for_replay(site: BackupSite, query: ReplayQuery, options: RestoreOptions, words: str) -> RestoreSource:
    """Find what the command with these `words` replays, or has left unfinished. Raises OperationRefused."""
    running = site.contents()
    earlier = None if options.starts_over else _unfinished(running, query.name, query.vhost, words)
    query = earlier.query if earlier else query
    found = _find(site, query)
    mark = earlier.mark if earlier else datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    selection = ReplaySelection(site, running, query, found, mark=mark)
    notes = [f"note: {line}" for line in (*reports.lacks(query, found), *reports.others(query, found))]
    subject = f"{printable(query.name)} {reports.window_words(query)}"
    if found.first_ms is None or found.last_ms is None:
        raise refusal("\n".join([f"the replay log has no such message of {subject}", *notes]))
    reasons = [reason for reason in query.reasons if found.counts.get(reason)]
    queues = (found.vhost, query.name, options.into or query.name)
    span = ReplaySpan(*queues, reasons, found.first_ms, found.last_ms, gaps=found.gaps[:GAPS_REMEMBERED])
    if not (earlier or options.starts_over):
        _refuse_repetition(span, unfinished.ended(running))
    if not earlier:
        _require_all_sources(query, found, (), options)
    _require_same(earlier, selection)
    _require_queue(running, running, found.vhost, query.name, options.into)
    first, last = (in_both_zones(reports.moment(time_ms)) for time_ms in (found.first_ms, found.last_ms))
    lines = (
        f"The replay log has {quantity(found.messages, 'message')} of {subject}.",
        f"They were {' or '.join(reasons)}, the first at {first} and the last at {last}.",
    )
    replay = BegunReplay(words, _repeatable(query, found), selection.checksum, span, mark)
    fields = {"replay_log": reports.found_json(query, found)}
    return RestoreSource(
        NAME, selection, (*lines, *notes), fields, asks=True, mark=ReplayMark(site, replay, found.files)
    )


def _refuse_repetition(span: ReplaySpan, ended: Sequence[ReplaySpan]) -> None:
    for other in filter(span.overlaps, ended):
        first, last = (in_both_zones(reports.moment(time_ms)) for time_ms in (other.first_ms, other.last_ms))
        raise refusal(
            f"the messages that were {' or '.join(other.reasons)} from {first} until {last} have been replayed or "
            f"restored to {printable(span.into)} before. Choose a time without them. To have them twice, add: "
            "--start-over"
        )


def _require_all_sources(query: ReplayQuery, found: Found, unread: Sequence[str], options: RestoreOptions) -> None:
    """Refuse to bring back only a part, if the rest may be where it cannot be read now. It could not be added later.

    `unread` says why restore points could not be read.
    """
    if (found.gaps or found.out_of_reach) and (found.absent or unread) and not options.allows_partial:
        lines = [*reports.lacks(query, found), *(f"restore points may have more, but {why}" for why in unread)]
        advice = "Type this again once those can be read. To do without what only they have, add: --partial"
        raise refusal("\n".join([f"this would bring back only {quantity(found.messages, 'message')}:", *lines, advice]))


class _Saving(NamedTuple):
    points: dict[ListedPoint, SavedQueue]  # the cluster's sound ones that have all of a queue, the oldest first
    unread: Sequence[str]  # why others could not be read


def for_loss(
    site: BackupSite, options: RestoreOptions, at: datetime | None, points: Callable[[], PointList], say: Say
) -> RestoreSource | None:
    """Find just the messages that the chosen queue's loss has removed, or return None if the replay log cannot tell.

    Those that were in the queue at the last restore point before the loss come from that. With `at`, only a loss of
    that second counts. Raises OperationRefused.
    """
    choice = options.choice
    try:
        rows = site.ask_about_replay("losses", choice.names[0], None)["losses"]
    except (ConfigurationError, OperationRefused):  # The members' releases may be too old.
        return None
    if rows is None:
        return None
    losses = LossRecord.from_json({"losses": rows, "since": None}).losses
    losses = tuple(loss for loss in losses if choice.vhost in (None, loss.vhost) and not loss.is_classic)
    chosen = [loss for loss in losses if at is None or int(loss.at) == at.timestamp()]
    if at is not None and not chosen:
        return None
    running, words = site.contents(), with_names("restore", queue=choice.names[0], **_other_words(options, at))
    earlier = None if options.starts_over else _unfinished(running, choice.names[0], choice.vhost, words)
    if earlier is not None:
        return _continued(site, running, earlier, _saving(points, running, options).points)
    is_begun_from_point = restore_mark.subject(choice, options.into) in needed_stamps(running)
    if len({loss.vhost for loss in chosen}) != 1 or (is_begun_from_point and not options.starts_over):
        return None
    try:
        return _undoing(site, running, losses, chosen, _saving(points, running, options), options, words)
    except _Unknown as error:
        say(f"note: the replay log cannot tell which messages were lost, so they come from a restore point: {error}")
        return None


class _Unknown(CommandFailed):
    """The replay log does not show a loss."""


def _undoing(
    site: BackupSite,
    running: Inventory,
    losses: Sequence[PlacedLoss],
    chosen: Sequence[PlacedLoss],
    saving: _Saving,
    options: RestoreOptions,
    words: str,
) -> RestoreSource:
    witnesses = {loss: _witness(loss, saving.points) for loss in losses}
    undone = _undone(running, witnesses, options.into)
    loss, others = choosing.largest_of_incident(chosen, undone)
    if loss in undone and not (options.adds or options.starts_over):
        raise refusal(f"{_what_happened(loss)}. Those have been restored before. To have them twice, add: --add")
    listed = witnesses[loss]
    query, found = _sought(site, loss, (listed and saving.points[listed].listed_at) or 0)
    _require_all_sources(query, replace(found, gaps=()), saving.unread, options)
    point = listed.repository.point(listed.summary.number) if listed else None
    selection = ReplaySelection(site, running, query, found, point=point)
    queue = (loss.vhost, loss.queue)
    _require_queue(running, selection.contents, *queue, options.into)
    origin = f"{listed.label} and the replay log" if listed else NAME
    lines = [f"{_what_happened(loss)}. Just those messages come back, from {origin}."]
    lines += [f"note: {line}" for line in reports.lacks(query, replace(found, gaps=()))]
    lines += [f"note: {_what_happened(other)}. For those, type this command again" for other in others]
    lines += ["note: these messages have been restored before, so they would come twice"] * (loss in undone)
    stamp = listed.at.timestamp() if listed else None
    span = _span(loss, options.into)._replace(first_ms=found.first_ms or 0, last_ms=found.last_ms or 0)
    replay = BegunReplay(words, query, selection.checksum, span, point_stamp=stamp, lines=lines[:1])
    return _source(site, replay, selection, found, lines)


def _continued(
    site: BackupSite, running: Inventory, earlier: BegunReplay, saving: dict[ListedPoint, SavedQueue]
) -> RestoreSource:
    listed = next((point for point in saving if point.at.timestamp() == earlier.point_stamp), None)
    if earlier.point_stamp is not None and listed is None:
        raise refusal(f"the point of an unfinished restore cannot be read. Bring it back, or give that up:  {_ABANDON}")
    found = _find(site, earlier.query)
    point = listed.repository.point(listed.summary.number) if listed else None
    selection = ReplaySelection(site, running, earlier.query, found, point=point)
    _require_same(earlier, selection)
    return _source(site, earlier, selection, found, [printable(line, 500) for line in earlier.lines])


def _source(
    site: BackupSite, replay: BegunReplay, selection: ReplaySelection, found: Found, lines: Sequence[str]
) -> RestoreSource:
    backup = Candidate(selection.manifest.at, selection.manifest.cluster_id, None)
    offer = BackupOffer(backup, emptied=frozenset({(found.vhost, replay.query.name)}))
    fields = {"replay_log": reports.found_json(replay.query, found)}
    mark = ReplayMark(site, replay, found.files)
    return RestoreSource(NAME, selection, tuple(lines), fields, offer, asks=True, mark=mark)


def _saving(points: Callable[[], PointList], running: Inventory, options: RestoreOptions) -> _Saving:
    try:
        found = points().queues(options.choice, needs_vhost=False)
    except WrongArgument:  # No point has the queue.
        return _Saving({}, points().problems)
    except RmqclusterError as error:
        return _Saving({}, [str(error)])
    own = {point: saved for point, saved in found.items() if point.cluster_id in running.own_ids}
    whole = {point: saved[0] for point, saved in own.items() if len(saved) == 1 and _is_whole(point, saved[0])}
    return _Saving(whole, points().problems)


def _is_whole(point: ListedPoint, saved: SavedQueue) -> bool:
    return not point.is_damaged and saved.omission is None and saved.listed_at is not None


def _witness(loss: PlacedLoss, saving: dict[ListedPoint, SavedQueue]) -> ListedPoint | None:
    """Return the last point that has read the queue before the loss, if its log shows that."""

    def is_before(saved: SavedQueue) -> bool:
        is_earlier = loss.kind is LossKind.DELETION or (saved.listed_at or 0) < (loss.index or 0)
        return is_earlier and not set(saved.replicas).isdisjoint(loss.replicas)

    earlier = [point for point, saved in saving.items() if is_before(saved)]
    return max(reversed(earlier), key=lambda point: saving[point].listed_at or 0, default=None)


def _undone(running: Inventory, witnesses: dict[PlacedLoss, ListedPoint | None], into: str | None) -> set[PlacedLoss]:
    """Return the losses that have been undone from the replay log, or from the point just before them."""
    ended, refills = unfinished.ended(running), sources.refills(running)
    replayed = {loss for loss in witnesses if any(map(_span(loss, into).overlaps, ended))}
    undone = set(replayed)
    for loss, point in witnesses.items():
        same_point = [other for other, each in witnesses.items() if each is point]
        is_refilled = point is not None and (int(point.at.timestamp()), loss.vhost, loss.queue) in refills
        if is_refilled and into is None and loss is same_point[0] and replayed.isdisjoint(same_point):
            undone.add(loss)
    return undone


def _span(loss: PlacedLoss, into: str | None) -> ReplaySpan:
    """Return the span in which the loss's messages have left. Its time is not that of the queue's log."""
    at_ms = round(1000 * loss.at)
    return ReplaySpan(
        loss.vhost, loss.queue, into or loss.queue, [_reason(loss)], at_ms - MARGIN_MS, at_ms + MARGIN_MS, loss.id
    )


def _sought(site: BackupSite, loss: PlacedLoss, saved_to: int) -> tuple[ReplayQuery, Found]:
    """Find the messages of a loss. Raises _Unknown."""
    at_ms, is_purge = round(1000 * loss.at), loss.kind is LossKind.PURGE
    sought = SoughtLoss(at_ms, loss.messages if is_purge else None, loss.replicas)
    reasons = (_reason(loss),)
    for searched_ms in SEARCHED_MS:
        window = (at_ms - searched_ms, at_ms + searched_ms)
        query = ReplayQuery(loss.queue, loss.vhost, *window, reasons, loss=sought, saved_to=saved_to)
        try:
            found = _find(site, query)
        except (OperationRefused, WrongArgument) as error:
            raise _Unknown(str(error)) from error
        if found.messages:
            return _repeatable(query, found), found
    raise _Unknown(next(reports.lacks(query, found), "it does not have that loss"))


def _find(site: BackupSite, query: ReplayQuery) -> Found:
    return Found.from_json(site.ask_about_replay("find", query.as_json(), BatchOperator(lambda _: None, "", 0)))


def _repeatable(query: ReplayQuery, found: Found) -> ReplayQuery:
    return replace(query, vhost=found.vhost, ends=found.ends)


def _unfinished(running: Inventory, name: str, vhost: str | None, words: str) -> BegunReplay | None:
    """Return the unfinished replay of this queue. Raises OperationRefused if other `words` have begun it."""
    for replay in unfinished.begun(running, name, vhost):
        if replay.words == words:
            return replay
        raise refusal(
            f"messages of {printable(name)} are half restored. To go on with that, type:  "
            f"{Command(printable(replay.words, 1000))}\nTo give it up:  {_ABANDON}"
        )
    return None


def _require_same(earlier: BegunReplay | None, selection: ReplaySelection) -> None:
    if earlier is not None and earlier.checksum != selection.checksum:
        raise refusal(
            "this is unfinished, and the replay log no longer shows the same messages. Start all members. Or add "
            "--start-over, which repeats those that were written"
        )


def _require_queue(running: Inventory, saved: Inventory, vhost: str, name: str, into: str | None) -> None:
    if into is None and (vhost, name) not in running.queues and (vhost, name) not in saved.queues:
        option = with_names("", into=name).strip()
        raise refusal(f"{printable(name)} does not exist. Declare it, or get a plain quorum queue by adding: {option}")


def _other_words(options: RestoreOptions, at: datetime | None) -> dict[str, str]:
    values = {"at": at and at.isoformat(), "into": options.into}
    return {name: value for name, value in values.items() if value}


def _what_happened(loss: PlacedLoss) -> str:
    return choosing.what_happened(Rescue((loss.vhost, loss.queue), loss.at, None, loss))


def _reason(loss: PlacedLoss) -> Reason:
    return Reason.PURGED if loss.kind is LossKind.PURGE else Reason.DELETED
