"""Which of the stream coordinator's actions count as lost, in one Erlang VM without a broker."""

import subprocess
from pathlib import Path

from rmqcluster.broker.erlang import function
from tests.support.common import PATIENCE_SECONDS


def test_an_action_that_waits_for_its_turn_or_a_retry_is_not_lost(needs_erlang):
    command = ["escript", Path(__file__).with_name("lost_actions.escript"), function("streams/lost_actions")]
    output = subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS)

    assert dict(line.split() for line in output.splitlines()) == {
        "lost": "lost",
        "running": "attended",
        "lost_after_4_3": "lost",
        "running_after_4_3": "attended",
        "queued": "attended",
        "awaits_retry": "attended",
        "another_record": "unknown",
        "another_queue": "unknown",
    }
