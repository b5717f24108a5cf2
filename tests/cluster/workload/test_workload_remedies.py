"""A remedy is printed only where it helps, says what it can delete, and touches no other queue."""

import json
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.workload.sample import Footprint, MessageHolder, PolicySample, Segments
from rmqcluster.cluster.workload.judge import Author
from tests.cluster.workload.simulated_workload import CLIENT, GIB, MIB, MINUTE, NODE, Watched, queue, sample, with_queue


def remedy(workload, seconds=17 * MINUTE):
    [warning] = Watched().run(workload, seconds).report.warnings
    return warning.remedy


def of_backlog(**fields):
    return remedy(lambda t: with_queue(ready=100 + t, **fields))


def of_alarm(room=2 * GIB, size=GIB, segments=None, member=None, **fields):
    """The queue takes `size` bytes, and has been growing if there is still `room` before the alarm."""
    rate = max(0, room) // 500
    footprints = (Footprint("shop", "orders", size, rate, segments=segments),)
    queues = (queue(**{"ready": 1000, **fields}),)

    def filling(t):
        disk_free = 2 * GIB + room + rate * (4 * MINUTE - t)
        return sample({"disk_free": disk_free, "footprints": footprints, **(member or {})}, queues=queues)

    return remedy(filling, 4 * MINUTE + 1)


def of_stream(room, sizes, size_limit=None):
    """`sizes` are those of the stream's segments, the newest last. All numbers are MiB."""
    total = sum(sizes) * MIB
    segments = Segments(len(sizes), total, sizes[-1] * MIB, 500 * MIB, size_limit and size_limit * MIB)
    return of_alarm(room * MIB, total, segments, type="stream")


def policy(steps):
    rows = (json.loads(step.row) for step in steps if step.row)
    return next((row["definition"] for row in rows if "pattern" in row), None)


def said(steps):
    return " ".join(f"{step.text} {step.command}" for step in steps)


@pytest.mark.parametrize("steps", [of_backlog, of_alarm])
@pytest.mark.parametrize(
    ("kind", "overflow", "is_printed"),
    [
        ("classic", "drop-head", False),
        ("classic", "reject-publish-dlx", True),
        ("quorum", "drop-head", False),
        ("quorum", "reject-publish-dlx", False),
        ("quorum", "reject-publish", True),
    ],
)
def test_no_length_limit_is_printed_for_a_queue_that_would_drop_its_head(steps, kind, overflow, is_printed):
    assert any("max-length" in step.row for step in steps(type=kind, fixed_overflow=overflow)) == is_printed


@pytest.mark.parametrize("steps", [of_backlog, of_alarm])
def test_the_limit_of_a_classic_queue_leaves_room_and_says_what_it_deletes(steps):
    [step] = [step for step in steps(type="classic") if "max-length" in step.row]
    assert json.loads(step.row)["definition"]["max-length"] > 2000
    assert "deletes its oldest messages" in step.text


def test_a_dead_letter_queue_is_capped_only_where_the_messages_are_lost_already():
    dropping = sample({"dropped_at_limit": 15}, queues=(queue(delivery_limit=3, redeliver_rate=3),))
    capped, *_ = remedy(lambda _: dropping, MINUTE)
    reject, uncapped, *_ = remedy(lambda _: with_queue(unacknowledged=1, redeliver_rate=5))

    assert ("x-max-length" in capped.row, "x-max-length" in uncapped.row) == (True, False)
    assert all("rejected, expired" in step.text for step in (capped, uncapped))
    assert all("deletes" in step.text for step in (capped, reject))
    assert "no limit" in uncapped.text


def test_queues_with_a_long_common_prefix_get_rows_of_their_own():
    queues = tuple(queue("é" * 126 + end, unacknowledged=1, redeliver_rate=5) for end in "ab")
    warnings = Watched().run(lambda _: sample(queues=queues), 5 * MINUTE).report.warnings
    names = {json.loads(step.row)["name"] for warning in warnings for step in warning.remedy if "vhost" in step.row}
    assert len(names) == 4
    assert all(len(name.encode()) <= 255 for name in names)


@pytest.mark.parametrize(
    ("room", "sizes", "limit", "promise"),
    [
        (-10, [500] * 10 + [100], 4385, "about 1000.0 MiB"),
        (3000, [500] * 10 + [100], 5149, "frees nothing now"),
        (3000, [20], 505, "frees nothing now"),
        (-10, [500, 300], 210, "deletes all its messages"),
        (-100, [500, 20], 0, "more disk space"),
    ],
)
def test_a_streams_limit_leaves_room_for_one_more_segment(room, sizes, limit, promise):
    steps = of_stream(room, sizes)
    assert policy(steps)["max-length-bytes"] // MIB == limit
    assert promise in said(steps)


@pytest.mark.parametrize(
    ("room", "sizes", "size_limit"),
    [(-10, [300], None), (100, [300], None), (-900, [500, 20], None), (3000, [500, 500, 300], 1000)],
)
def test_a_stream_gets_no_limit_that_is_in_vain_or_above_its_own(room, sizes, size_limit):
    assert policy(of_stream(room, sizes, size_limit)) is None


def test_a_length_limit_is_reached_before_the_alarm():
    assert 500 < policy(of_alarm(room=-10 * MIB))["max-length"] < 900
    assert policy(of_alarm(room=-10 * MIB, type="classic")) is None


def test_a_queue_whose_policy_is_unknown_gets_none():
    member = {"disk_free": 2 * GIB, "footprints": (Footprint("shop", "orders", GIB),)}
    assert policy(remedy(lambda _: sample(member, omitted_queues=1), MINUTE)) is None


@pytest.mark.parametrize("steps", [of_backlog, of_alarm])
def test_a_length_limit_is_never_raised(steps):
    assert policy(steps(max_length=1050)) is None


@pytest.mark.parametrize(
    ("fields", "has_export"),
    [({}, True), ({"is_exclusive": True}, False), ({"ready": 0, "unacknowledged": 900}, False)],
)
def test_an_export_is_suggested_only_if_it_gets_the_messages(fields, has_export):
    assert ("messages export" in said(of_alarm(type="classic", **fields))) == has_export


@pytest.mark.parametrize(
    ("room", "kind", "has_flush"),
    [(-MIB, "quorum", True), (GIB, "quorum", False), (-MIB, "classic", False), (500 * MIB - 2 * GIB, "quorum", False)],
)
def test_the_log_is_flushed_only_in_an_alarm_and_with_room_for_its_copy(room, kind, has_flush):
    assert ("wal_force_roll_over" in said(of_alarm(room, member={"log_bytes": 400 * MIB}, type=kind))) == has_flush


HOLDER = MessageHolder("1", CLIENT, 1, 7200, 7200)


@pytest.mark.parametrize(("version", "is_blamed"), [("4.2.5", True), ("4.3.6", False)])
def test_an_old_message_is_blamed_for_the_log_only_where_that_is_not_compacted(version, is_blamed):
    fields = {"ready": 0, "unacknowledged": 1, "holders": (replace(HOLDER, held_seconds=120, silent_seconds=0),)}
    assert ("Restart the consumer" in said(of_alarm(member={"version": version}, **fields))) == is_blamed


@pytest.mark.parametrize(
    ("patience", "present", "timeout"), [(1, None, 900_000), (1.5, None, 1_350_000), (3, None, None), (1, 60_000, None)]
)
def test_a_consumer_timeout_spares_slow_handlers_and_extends_none(patience, present, timeout):
    policies = (PolicySample("shop", "all", 0, {"consumer-timeout": present}),) if present else ()
    holding = sample(queues=(queue(unacknowledged=1, holders=(HOLDER,), policy="all"),), policies=policies)
    [warning] = Watched(author=Author(NODE, patience=patience)).run(lambda _: holding, MINUTE).report.warnings
    assert policy(warning.remedy) == (timeout and {"consumer-timeout": timeout})


def test_a_delivery_limit_is_never_raised_and_waits_for_its_dead_letter_queue():
    def looping(**fields):
        return remedy(lambda t: with_queue(unacknowledged=1, deliveries=30 + t, delivery_limit=5, **fields), 5 * MINUTE)

    _, declaration, application, *others = looping()
    assert ("orders.dead" in declaration.row, application.command) == (True, "up")
    assert policy(others)["delivery-limit"] == 5
    assert policy(looping(dead_letters=True)) is None
