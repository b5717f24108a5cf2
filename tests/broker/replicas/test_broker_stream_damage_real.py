"""Real brokers: the check reads their files, and a marked replica counts as damaged only while readers would stop."""

import os

import pytest

from rmqcluster.broker.node import log_progress, stream_files
from rmqcluster.broker.replicas import broker_parts
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("stream-damage")]


@pytest.fixture(scope="module")
def brokers():
    with rigs(2) as [first, second]:
        first.start_ready()
        second.start_ready(Boot(Purpose.JOIN, "c1", first.settings.node))
        evaluate(first, USER.rstrip("."))
        yield first, second


def filled(brokers, name, limit_bytes=10**9):
    """Returns the indexes of a new stream on the first broker, once both replicas have all of it."""
    first = brokers[0]
    with channel(first) as on:
        declare(on, name, "stream", {"x-stream-max-segment-size-bytes": 5000, "x-max-length-bytes": limit_bytes})
        for _ in range(42):
            on.basic_publish("", name, bytes(1000))

    def has_caught_up():
        return any(queue.name == name and len(queue.caught_up) == 2 for queue in first.ctl.replicas.queues().queues)

    wait_until(has_caught_up, PATIENCE_SECONDS, "both replicas have caught up")
    return sorted(first.volume.data_dir.glob(f"stream/*_{name}_*/*.index"))


def delete(*indexes):
    for index in indexes:
        index.unlink()
        index.with_suffix(".segment").unlink()


def mark(rig):
    stream_files.mark_damaged(rig.volume.data_dir / "stream")
    rig.own()


def damaged(rig, name):
    return [part for part in rig.ctl.replicas.queues().down_parts if part.name == name]


def test_a_gap_counts_until_retention_has_passed_it(brokers):
    first = brokers[0]
    indexes = filled(brokers, "passed")
    assert stream_files.find_break(indexes[0].parent) is None
    delete(indexes[2])
    mark(first)
    [part] = damaged(first, "passed")
    assert part.evidence == f"offsets {int(indexes[2].stem)} to {int(indexes[3].stem) - 1} are missing"
    nodes = [rig.settings.node for rig in brokers]
    answer = first.ctl.eval_json(broker_parts.is_unbroken(nodes, "/fog", "passed"), deadline_seconds=PATIENCE_SECONDS)
    assert [answer[node] for node in nodes] == [False, True]

    delete(*indexes[:2])
    assert not damaged(first, "passed")


def test_a_gap_that_retention_by_size_has_left_is_no_damage(brokers):
    first = brokers[0]
    indexes = filled(brokers, "limited")
    kept_bytes = sum(index.with_suffix(".segment").stat().st_size for index in indexes[3:])
    delete(indexes[2])
    mark(first)
    assert damaged(first, "limited")

    # Until the broker applies the new limit, the files are as after a crash in the middle of that.
    evaluate(first, "sys:suspend(osiris_retention)")
    limit = f'[{{<<"max-length-bytes">>, {kept_bytes + 100}}}]'
    evaluate(first, f'ok = rabbit_policy:set(<<"/fog">>, <<"p">>, <<"limited">>, {limit}, 0, <<"queues">>, <<"t">>)')
    parts = damaged(first, "limited")
    assert indexes[0].exists()
    evaluate(first, "sys:resume(osiris_retention)")

    assert not parts


def test_a_gap_ends_when_a_truncation_has_replaced_what_followed(brokers):
    first = brokers[0]
    indexes = filled(brokers, "truncated")
    delete(indexes[2])
    mark(first)
    assert damaged(first, "truncated")

    with indexes[3].open("r+b") as index:
        os.pwrite(index.fileno(), (99).to_bytes(8), 24)  # the epoch of its first chunk
    assert not damaged(first, "truncated")


def test_a_replica_is_rebuilt_with_all_its_messages(brokers):
    first = brokers[0]
    indexes = filled(brokers, "rebuilt")
    delete(indexes[2])
    mark(first)
    [part] = damaged(first, "rebuilt")

    kept = first.ctl.repairs.rebuild_replica(part)
    assert indexes[3].name in os.listdir(kept)
    wait_until(lambda: all(index.exists() for index in indexes), PATIENCE_SECONDS, "it has every segment again")


def test_the_recorded_entries_of_a_log_are_found_in_segments_only_after_its_flush(brokers):
    first = brokers[0]
    system = first.volume.data_dir / "quorum" / first.settings.node
    with channel(first) as on:
        declare(on, "orders", "quorum")
        for _ in range(5):
            on.basic_publish("", "orders", b"an order")

    def with_replica():
        progress = log_progress.advance(system, log_progress.Progress())
        return progress if progress.replicas else None

    progress = wait_until(with_replica, PATIENCE_SECONDS, "its name is in the table")
    assert progress.entries.replicas == tuple(progress.replicas)
    assert progress.entries.last_indexes[0] > 5
    assert not log_progress._is_flushed(system, progress)

    evaluate(first, "ra_log_wal:force_roll_over(ra_log_wal)")
    wait_until(lambda: log_progress._is_flushed(system, progress), PATIENCE_SECONDS, "it is flushed")
