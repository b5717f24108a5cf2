"""A remedy that can delete messages says so, and its rows touch no other queue."""

import json

import pytest

from rmqcluster.cluster.core.workload.sample import Footprint
from tests.cluster.workload.simulated_workload import GIB, MINUTE, Watched, queue, sample, with_queue


def remedy(workload, seconds=17 * MINUTE):
    [warning] = Watched().run(workload, seconds).report.warnings
    return warning.remedy


def of_backlog(**fields):
    return remedy(lambda t: with_queue(ready=100 + t, **fields))


def of_alarm(**fields):
    member = {"disk_free": 0, "footprints": (Footprint("shop", "orders", GIB),)}
    return remedy(lambda _: sample(member, queues=(queue(ready=1000, **fields),)), MINUTE)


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
    names = {json.loads(step.row)["name"] for warning in warnings for step in warning.remedy[1:3]}
    assert len(names) == 4
    assert all(len(name.encode()) <= 255 for name in names)
