"""The log of a task that still runs, from its slot to the worker's report."""

import time
from contextlib import closing

import pytest

from rmqcluster.tasks.protocol.messages import RunLog, Ticket
from rmqcluster.tasks.worker.live_logs import AGAIN_SECONDS, LiveLogs
from rmqcluster.tasks.worker.masking import Masker
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.shared_slot_rig import Sharers
from tests.support.slot_rig import Caller, project

pytestmark = pytest.mark.ci


def live_log(slots, ticket):
    return wait_until(lambda: slots.logs.take({ticket}, time.monotonic()), PATIENCE_SECONDS, "its log")[0].log


def test_a_hung_task_shows_its_log_without_secrets_and_a_short_one_sends_none():
    with project() as place, closing((caller := Caller(place)).slots):
        (place / "secrets" / "key").write_text("canary-secret")
        short = caller.run(caller.script("echo done >&2"))
        assert (short.log, caller.slots.logs.take({short.ticket}, 0.0)) == ("done\n", ())
        ticket = caller.start(caller.script('printf "with $KEY\\nand canary-s" >&2; sleep 600'), secrets=("key",))
        assert live_log(caller.slots, ticket) == "with ***\nand "
        caller.slots.end(ticket)
        assert caller.result().log.startswith("with ***\n")


def test_a_hung_function_shows_its_unfinished_line_also_after_a_cancel():
    with project() as place, closing((caller := Caller(place)).slots):
        ticket = caller.start("stall")
        assert live_log(caller.slots, ticket) == "working..."
        caller.slots.end(ticket)
        assert caller.result().log == "working..."


def test_a_task_that_shares_its_slot_shows_its_log():
    with project() as place, closing((sharers := Sharers(place)).slots):
        ticket = sharers.start(others=2)
        log = live_log(sharers.slots, ticket)
        result, _ = sharers.results(ticket, sharers.start(others=2))
        assert log
        assert result.log.startswith(log)


@pytest.mark.parametrize(
    ("written", "shown"),
    [("a sésames b", "a *** b"), ("a sésames", "a "), ("a sésames\n", "a ***\n"), ("a sés", "a "), ("a", "a")],
)
def test_no_part_of_a_secret_shows_however_much_of_it_is_written(written, shown):
    data, masker = written.encode(), Masker(["sésames"])
    assert masker.clean_unfinished(data) == shown
    assert not any("s" in masker.clean_unfinished(data[:end]) for end in range(len(data)))


def test_long_logs_take_turns_are_repeated_and_end_with_their_tasks():
    logs, tickets = LiveLogs(), [Ticket(f"{number}", 1, "token") for number in range(6)]
    for ticket in tickets:
        logs.keep(RunLog(ticket, 2.0, "x" * 8192))

    def taken(running, now):
        return "".join(log.ticket.task for log in logs.take(running, now))

    assert taken(tickets, 0) == "0123"
    logs.keep(RunLog(tickets[0], 4.0, "new"))
    assert [taken(tickets, 2), taken(tickets, 4), taken(tickets[:2], 3 + AGAIN_SECONDS)] == ["450", "", "10"]
    assert taken(tickets[2:], 1000) == ""
