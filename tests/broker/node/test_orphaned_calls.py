"""The wait for a command that has timed out."""

import itertools

import pytest

from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.node import orphaned_calls
from rmqcluster.errors import CommandFailed
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

NONE = {"a": [], "b": []}


def working(reductions):
    return {"a": [], "b": [["<0.1.0>", reductions]]}


def awaited(answers, exits_at=float("inf")):
    """Return the result of the wait, and how long it took."""
    pauses = []
    answers = iter(answers)

    def read(_expression):
        if isinstance(answer := next(answers), Exception):
            raise answer
        return answer

    has_ended = orphaned_calls.await_end(
        read, lambda: sum(pauses) >= exits_at, sleep=pauses.append, monotonic=lambda: sum(pauses)
    )
    return has_ended, sum(pauses)


def test_it_lasts_while_the_command_works_on_any_member():
    assert awaited([*map(working, range(1000)), NONE, NONE]) == (True, 2002.0)


def test_a_single_answer_may_have_overtaken_the_command():
    assert awaited([NONE, working(1), NONE, NONE]) == (True, 6.0)


@pytest.mark.parametrize("answer", [working(1), {"a": [], "b": None}, CommandFailed("no answer"), "nonsense"])
def test_a_command_that_is_not_seen_to_work_is_given_up_after_five_minutes(answer):
    assert awaited(itertools.repeat(answer)) == (False, 300.0)
    assert awaited(itertools.repeat(answer), exits_at=10.0) == (True, 10.0)


@pytest.mark.release
@pytest.mark.broker
@pytest.mark.proves("S5")
def test_a_real_broker_knows_the_calls_of_tools_that_were_killed():
    blocking = "register(slow_command, self()), receive finish -> ok end."
    with rigs() as [rig]:
        rig.start_ready()
        rig.api.facts()
        ctl = rig.ctl
        for call in (
            lambda: ctl.eval_json(blocking, deadline_seconds=15.0),
            lambda: ctl.run("rabbitmqctl", "eval", blocking, deadline_seconds=15.0),
        ):
            assert orphaned_calls.running(ctl.read_json) == {}
            with pytest.raises(CommandFailed, match="did not end"):
                call()
            wait_until(lambda: orphaned_calls.running(ctl.read_json), PATIENCE_SECONDS, "the call is orphaned")
            assert len(orphaned_calls.running(ctl.eval_json)) == 1, "also for a tool that gets the dead one's name"

            ctl.eval_json(json_answer("slow_command ! finish"))
            assert ctl.await_end(lambda: False)
