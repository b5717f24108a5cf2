"""The estimate of a copy's remaining time, from successive inspections."""

import pytest

from rmqcluster.cluster.core.progress import CopyTracker
from rmqcluster.cluster.core.queues.facts import CopyProgress, QueueReport

GIB = 1024**3
SIZE = 4 * GIB
COPY_SECONDS = 1500


def followed(amounts_at, seconds=COPY_SECONDS):
    """Inspect every 15 s, and return the announced progress by time. `amounts_at` gives shares of SIZE."""
    tracker = CopyTracker()
    announced = {}
    previous = 0
    copied_at = 0
    for now in range(0, seconds, 15):
        copied, total = (int(SIZE * share) for share in amounts_at(now / COPY_SECONDS))
        if copied > previous:
            copied_at = now
        previous = copied
        tracker.follow(QueueReport(copies={"rabbit@c": CopyProgress(copied, total)}, copied_at=copied_at), now)
        [announced[now]] = tracker.progress(now)
    return announced


COPIES = {
    "steady": lambda elapsed: (elapsed, 1),
    "a burst each minute": lambda elapsed: (int(elapsed * 25) / 25, 1),
    "late start": lambda elapsed: (max(0, elapsed - 0.06) / 0.94, 1),
    "publishers add two thirds of the rate": lambda elapsed: (3 * elapsed, 1 + 2 * elapsed),
    "consumers take half": lambda elapsed: (elapsed / 2, 1 - elapsed / 2),
    "small messages are slower": lambda elapsed: (min(1.25 * elapsed, 0.25 + 0.75 * elapsed), 1),
    "the size is measured late": lambda elapsed: (elapsed, 0.1 if elapsed < 0.05 else 1),
}


@pytest.mark.parametrize("copy", COPIES)
def test_the_estimate_of_a_25_minute_copy_is_within_a_factor_of_two(copy):
    announced = followed(COPIES[copy])
    for now in range(150, COPY_SECONDS - 60, 15):
        assert 0.5 <= announced[now].seconds_left / (COPY_SECONDS - now) <= 2, now
        assert not announced[now].is_stalled


def test_the_first_inspection_shows_neither_an_advance_nor_an_estimate():
    first = followed(lambda _: (0.5, 1))[0]
    assert (first.ratio, first.worked_seconds, first.seconds_left) == (0.5, 0, None)


def test_a_copy_that_hangs_loses_its_estimate_although_the_queue_grows():
    hung = followed(lambda elapsed: (min(elapsed, 0.2), 1 + elapsed / 100))[420]
    assert (hung.is_stalled, hung.worked_seconds, hung.idle_seconds, hung.seconds_left) == (True, 300, 120, None)


def test_a_copy_that_publishers_outrun_advances_without_an_estimate():
    outrun = followed(lambda elapsed: (elapsed, 1 + 2 * elapsed))[900]
    assert (outrun.is_stalled, outrun.seconds_left) == (False, None)


def test_a_finished_copy_is_forgotten():
    tracker = CopyTracker()
    tracker.follow(QueueReport(copies={"rabbit@c": CopyProgress(1, 2)}), 1)
    tracker.follow(QueueReport(), 2)
    assert tracker.progress(2) == ()


def test_a_snapshot_advances_without_a_change_of_the_amounts():
    tracker = CopyTracker()
    for now in (10, 200):
        tracker.follow(QueueReport(copies={"rabbit@c": CopyProgress(0, SIZE)}, copied_at=now), now)
    assert [(work.idle_seconds, work.takes_room) for work in tracker.progress(200)] == [(0, True)]


def test_the_copy_to_one_member_does_not_hide_that_another_hangs():
    tracker = CopyTracker()
    for now in (10, 200):
        copies = {"rabbit@b": CopyProgress(now, SIZE), "rabbit@c": CopyProgress(1, SIZE)}
        tracker.follow(QueueReport(copies=copies, copied_at=now), now)
    assert [work.is_stalled for work in tracker.progress(200)] == [False, True]


def test_an_inspection_from_an_earlier_lease_is_ignored():
    tracker = CopyTracker(since=100)
    tracker.follow(QueueReport(copies={"rabbit@c": CopyProgress(1, 2)}), 50)
    assert tracker.progress(101) == ()


def test_the_first_seconds_of_a_long_copy_give_no_estimate():
    """The first sample is from before the copy began, so its rate seems half of what it is."""
    tracker = CopyTracker()
    estimates = []
    for now, mebibytes in ((1, 0), (7, 5), (11, 21), (31, 101)):
        tracker.follow(QueueReport(copies={"rabbit@c": CopyProgress(mebibytes * 2**20, SIZE)}, copied_at=now), now)
        estimates.append(tracker.progress(now)[0].seconds_left)
    assert estimates == [None, None, None, 1190]
