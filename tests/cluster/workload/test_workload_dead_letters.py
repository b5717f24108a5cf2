"""When dead letters that are held or lost raise a warning, and when they must not."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.commands import PLAIN
from rmqcluster.cluster.core.workload.sample import DeadEnd, DeadEndCause, DeadLetterCount, DeadLetterStrategy
from rmqcluster.cluster.status.queue_problems import queues_of
from rmqcluster.cluster.status.top import top_parts
from rmqcluster.operate import contents
from tests.cluster.workload.simulated_workload import HOUR, MINUTE, Watched, queue, sample, with_queue

NO_ROUTE = DeadEnd(DeadEndCause.NO_ROUTE, "dlx", keys=("gone",), declaration={"type": "topic"})


def holding(cause=DeadEndCause.NO_ROUTE, **fields):
    return with_queue(held_dead_letters=940, held_at=replace(NO_ROUTE, cause=cause, **fields))


def losing(
    *others, count=1000, strategy=DeadLetterStrategy.AT_MOST_ONCE, reason="rejected", lost_at=NO_ROUTE, **fields
):
    """A queue whose route ends nowhere, on a member that has dead-lettered `count`. Without fields it is idle."""
    queues = (queue(dead_letters=True, lost_at=lost_at, **fields),) if fields else ()
    return sample({"dead_lettered": (DeadLetterCount("quorum", strategy, reason, count),)}, queues=(*queues, *others))


def texts_after(*samples):
    watched = Watched().run(lambda now: (losing(), *samples, losing())[min(now // 15, len(samples) + 1)], 3 * MINUTE)
    return [warning.text for warning in watched.report.warnings]


@pytest.mark.parametrize(
    ("cause", "minutes"), [("no_exchange", 2), ("no_route", 4), ("cycle", 4), ("full", 7), ("unavailable", 7)]
)
def test_held_dead_letters_are_named_until_they_have_arrived(cause, minutes):
    watched = Watched().run(lambda _: holding(DeadEndCause(cause)), 10 * MINUTE)
    [(began, warning)] = watched.began
    assert (began, warning.kind) == (minutes * MINUTE, "dead_letters")
    assert 'queue "orders" in vhost "shop" holds 940 dead letters' in warning.text

    watched.series = type(watched.series)()  # another member takes the lease
    assert not watched.run(lambda _: holding(DeadEndCause(cause)), 3 * MINUTE).ended
    assert watched.run(lambda _: sample(), 2 * MINUTE).ended


@pytest.mark.parametrize(("cause", "seconds"), [("no_route", 180), ("full", 360), ("unavailable", 360)])
def test_a_fault_that_has_passed_by_the_next_attempt_raises_nothing(cause, seconds):
    assert not Watched().run(lambda now: holding(DeadEndCause(cause)) if now % 600 <= seconds else sample(), HOUR).began


def test_dead_letters_that_keep_moving_raise_nothing():
    assert not Watched().run(lambda _: with_queue(held_dead_letters=50_000), HOUR).began


def test_a_target_that_takes_only_a_few_at_each_attempt_is_named():
    def workload(now):
        return holding(DeadEndCause.FULL) if now % 180 else with_queue(held_dead_letters=900)

    watched = Watched().run(workload, HOUR)
    assert (len(watched.began), watched.ended) == (1, [])


@pytest.mark.parametrize(
    "samples",
    [
        [losing(publish_rate=2)],
        [losing(ready=30, publish_rate=2), losing(ready=30)],
        [losing(publish_rate=2), losing(ready=30), losing(ready=30, deliver_rate=2)],
        [losing(ready=30), losing(ready=30), losing(ready=30)],
    ],
    ids=["within a sample", "expired", "lengths come late", "arrived uncounted"],
)
def test_lost_dead_letters_are_counted_once(samples):
    [text] = texts_after(*samples)
    assert 'has lost about 30 dead letters: the exchange "dlx" routes the key "gone" to no queue' in text


def test_a_busy_queue_that_loses_a_few_is_named():
    assert Watched().run(lambda _: losing(publish_rate=100, ack_rate=99), 3 * MINUTE).began


@pytest.mark.parametrize(
    "samples",
    [
        [losing(publish_rate=2), losing(ready=30), losing(ack_rate=2, ready=30)],
        [losing(ready=30, publish_rate=2), losing(consumers=1), losing(ack_rate=2)],
        [losing(publish_rate=100, ready=1000 + 1500 * step) for step in range(12)],
        [losing(publish_rate=100, ack_rate=100 + (-1) ** step) for step in range(12)],
    ],
    ids=["lengths come late", "acknowledgements come late", "grows", "busy"],
)
def test_the_dead_letters_of_other_queues_are_not_blamed_on_one_with_a_dead_end(samples):
    assert not texts_after(*samples)


@pytest.mark.parametrize(
    "counted", [{"count": 0}, {"strategy": DeadLetterStrategy.DISABLED}, {"reason": "maxlen"}], ids=str
)
def test_a_purge_is_no_loss_of_dead_letters(counted):
    def workload(now):
        return losing(ready=30, **counted) if now < MINUTE else losing(**counted)

    assert not Watched().run(workload, 3 * MINUTE).began


def test_messages_that_wait_in_a_retry_loop_are_not_lost():
    loop = replace(NO_ROUTE, cause=DeadEndCause.CYCLE, target="retry")

    def workload(now):
        rates = {"publish_rate": 2, "deliver_rate": 2} if now == 30 else {}
        return losing(reason="expired", lost_at=loop, **rates)

    assert not Watched().run(workload, 3 * MINUTE).began


def test_what_a_full_target_still_had_room_for_is_not_lost():
    full = replace(NO_ROUTE, cause=DeadEndCause.FULL, target="dead")
    target = queue("dead", ready=10)
    [text] = texts_after(losing(target, lost_at=full, publish_rate=2), losing(target))
    assert "about 20 dead letters" in text


@pytest.mark.parametrize(
    ("exchange", "fixed", "section"),
    [
        ("", {"is_exchange_fixed": True}, "definition"),
        ("dlx", {}, "definition"),
        ("dlx", {"is_exchange_fixed": True}, "destination"),
        ("dlx", {"is_key_fixed": True}, "destination"),
        ("", {"is_key_fixed": True}, None),
    ],
)
def test_no_policy_is_printed_that_the_queues_arguments_override(exchange, fixed, section):
    workload = holding(DeadEndCause.CYCLE, exchange=exchange, **fixed)
    [warning] = Watched().run(lambda _: workload, 5 * MINUTE).report.warnings
    keys = {key for step in warning.remedy if step.row for key in json.loads(step.row)}
    assert keys & {"definition", "destination"} == {section} - {None}


def test_routes_that_could_not_be_followed_are_not_checked():
    assert Watched().run(lambda _: sample(has_routes=False), MINUTE).report.count("dropped") is None


def test_tables_show_held_dead_letters():
    counts = {"messages": 940, "messages_ready": 0, "messages_unacknowledged": 0, "messages_dlx": 940}
    row = {"vhost": "shop", "name": "orders", "type": "quorum", "arguments": {}, **counts}

    assert top_parts(Watched().run(lambda _: holding(), 15).report, 0, PLAIN)[-1][1][1] == "0 (+940 dead)"
    assert contents._queue(row)[1] == "0 (+940 dead)"
    assert queues_of([row])[0].held_dead_letters == 940
