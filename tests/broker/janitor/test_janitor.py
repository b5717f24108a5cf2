"""The janitor's decisions and the amount of its work, in one Erlang VM without a broker."""

import os
import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import can_run_janitor
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci
CASES = Path(__file__).with_name("cases.escript")


@pytest.fixture(scope="module")
def results(needs_erlang):
    scripts = find_scripts(os.environ)
    if not can_run_janitor(scripts.version):
        pytest.skip("this RabbitMQ has no janitor")
    command = ["escript", CASES, erlang.DIRECTORY / "janitor", scripts.directory.parent / "plugins"]
    output = subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS)
    return dict(line.split(" ", 1) for line in output.splitlines())


@pytest.mark.parametrize("case", ["reads_for_a_consumer", "reads_for_a_publisher"])
def test_a_disconnection_scans_no_connections(results, case):
    assert results[case] == "[lookup]"


def test_the_table_of_misses_is_bounded(results):
    assert results["misses_kept"] == "50000"


def test_an_unexpected_trace_is_ignored(results):
    assert results["unexpected_traces"] == "0"


def test_only_a_drain_at_the_time_of_the_miss_disconnects_a_publisher(results):
    assert results["drain_revived_at_once"] == "{disconnected,0}"
    assert results["drain_after_the_miss"] == "{connected,0}"


def test_a_queue_is_asked_once_which_of_its_cancelled_consumers_have_subscribed_again(results):
    assert results["questions_for_cancelled_consumers"] == "{1,true}"


def test_few_rounds_of_an_absence_scan_all_queues(results):
    """Rounds 1, 2, 4, 8, 16, 32, 64 and 96 do. The one queue that remains is another member's."""
    assert results["scans_in_100_rounds"] == "{8,1}"


def test_a_queue_that_is_listed_late_is_still_removed(results):
    assert results["queue_that_is_listed_late"] == "0"


def test_no_queue_is_removed_while_the_removal_is_off(results):
    assert results["queue_while_removal_is_off"] == "1"


@pytest.mark.parametrize(
    ("case", "left", "blocking_nobody"),
    [
        ("unneeded_queues", "auto_delete,bound,plain", "auto_delete,bound,plain"),
        ("declared_queues", "auto_delete,bound", "auto_delete,bound"),
        ("awaited_queues", "auto_delete,plain", "auto_delete,plain"),
        ("queues_with_publishers", "plain", ""),
        ("need_in_an_earlier_absence", "auto_delete,bound,plain", "auto_delete,bound,plain"),
    ],
)
def test_an_unreachable_members_transient_queue_stays_until_it_is_needed(results, case, left, blocking_nobody):
    assert results[case] == f"{{[{left}],[{blocking_nobody}]}}"


def test_the_traces_pause_while_they_come_faster_than_they_are_read(results):
    assert results["traces_in_a_flood"] == "{false,true}"


def test_no_queue_of_an_exited_broker_is_kept(results):
    assert results["queues_of_an_exited_broker"] == "0"


def test_the_cancelled_consumer_of_a_kept_queue_is_disconnected(results):
    assert results["consumer_of_a_kept_queue"] == "{disconnected,true}"


def test_the_history_counts_removed_and_kept_queues_once(results):
    assert results["notes_on_kept_queues"] == '["saw 1","keeps 3","saw 1"]'


def test_a_queue_that_another_member_has_removed_costs_no_write(results):
    assert results["writes_for_queues_that_others_removed"] == "10"


def test_repeated_searches_for_orphans_ask_once_for_each_of_100_queues(results):
    assert results["questions_in_three_searches"] == "100"


def test_only_the_return_of_a_member_speeds_up_the_search_for_orphans(results):
    assert results["search_after_a_loss"] == "[settled,unsettled]"


def test_channels_are_reminded_of_a_leader_ever_more_rarely(results):
    assert results["reminders_of_a_leader"] == "[1,2,4,8,16,32]"


def test_a_reminder_waits_until_the_leader_confirms_its_role(results):
    assert results["reminders_of_a_former_leader"] == "[]"
    assert results["reminders_of_a_slow_leader"] == "[5,10,20,40]"


def test_a_replica_that_is_down_is_asked_ever_more_rarely(results):
    assert results["reminders_of_a_stopped_leader"] == "[8,16,32]"
