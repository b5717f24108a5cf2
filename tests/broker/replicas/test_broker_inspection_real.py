"""A real broker: what one inspection finds beyond the counters."""

import pytest
from broker_rig import rigs
from support import PATIENCE_SECONDS, wait_until
from test_broker_upkeep_real import USER, channel, declare

pytestmark = pytest.mark.broker

REPLICA = 'amqqueue:get_pid(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"work">>))))'
WRITE = f"catch ra:process_command({REPLICA}, rabbit_fifo:make_purge(), 100)"


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def test_hanging_replicas_and_dead_letter_queues_are_found():
    """A replica hangs if it does not answer, or cannot write its log. A delay queue holds no dead letters."""
    with rigs() as [rig]:

        def having(fact):
            return {queue.name for queue in rig.ctl.replicas.queues().queues if getattr(queue, fact)}

        def evaluate(expression):
            rig.ctl.eval_json(f'{expression}, base64:encode(<<"null">>).', deadline_seconds=PATIENCE_SECONDS)

        rig.start_ready()
        evaluate(USER.rstrip("."))
        with channel(rig) as on:
            declare(on, "work", "quorum", dead_letters_to("delay"))
            declare(on, "delay", "classic", {"x-message-ttl": 1000, **dead_letters_to("dead")})
            declare(on, "dead", "quorum")
            declare(on, "log", "stream")
            on.basic_publish("", "log", b"one")
        assert having("dead_letters") == {"dead"}
        for process, then in ((REPLICA, "ok"), ("ra_log_wal", WRITE)):
            wait_until(lambda: not having("behind"), PATIENCE_SECONDS, "all replicas respond")
            evaluate(f"sys:suspend({process}), {then}")
            wait_until(lambda: "work" in having("unresponsive"), PATIENCE_SECONDS, f"{process} is found to hang")
            evaluate(f"sys:resume({process})")
