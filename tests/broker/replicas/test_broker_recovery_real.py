"""A real broker whose vhost recovers slowly, or hangs: what an inspection reads of its progress."""

import pika
import pytest

from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.queues.facts import QueueHistory
from rmqcluster.cluster.core.queues.parts import HUNG_SECONDS, WORK_STEP, PartState
from rmqcluster.operate.broker_restart import HALT
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support import hanging_vhost
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("recovery")]
MESSAGES = 3000
INSPECTION_SECONDS = 30.0


@pytest.fixture(scope="module")
def rig():
    """It has a backlog in over a thousand files."""
    with rigs(1) as [broker]:
        broker.start_ready()
        evaluate(broker, f"application:set_env(rabbit, msg_store_file_size_limit, 16000), {USER.rstrip('.')}")
        with channel(broker) as on:
            declare(on, "backlog", "classic")
            for _ in range(MESSAGES):
                on.basic_publish("", "backlog", bytes(8192), pika.BasicProperties(delivery_mode=2))
        yield broker


def down_parts(rig):
    return rig.ctl.replicas.queues().down_parts


def test_a_slow_recovery_shows_progress(rig):
    evaluate(rig, f"{hanging_vhost.SLOW_DOWN}, {hanging_vhost.crash('/fog')}")
    wait_until(lambda: down_parts(rig), PATIENCE_SECONDS, "it recovers")
    steps = set()

    def has_advanced():
        [part] = down_parts(rig)
        steps.add(part.work // WORK_STEP)
        return len(steps) >= 5

    wait_until(has_advanced, PATIENCE_SECONDS, "it makes progress")
    evaluate(rig, hanging_vhost.SPEED_UP)
    wait_until(lambda: not down_parts(rig), PATIENCE_SECONDS, "it has recovered")


def test_a_recovery_that_hangs_is_found_beside_a_busy_vhost_and_ends_with_its_broker(rig):
    evaluate(rig, hanging_vhost.hang("/fog"))
    name = f'rabbit_misc:r(<<"{FOUNDING_VHOST}">>, queue, integer_to_binary(erlang:unique_integer([positive])))'
    busy = f'{{new, _}} = rabbit_amqqueue:declare({name}, true, false, [], none, <<"t">>)'
    history = QueueHistory()
    inspections = []

    def is_hung():
        evaluate(rig, busy)
        [part] = history.judge(rig.ctl.replicas.queues(), len(inspections) * INSPECTION_SECONDS).down_parts
        assert part.state is PartState.STARTING
        inspections.append(part)
        return part.is_hung

    wait_until(is_hung, PATIENCE_SECONDS, "it counts as hung")
    assert len(inspections) > HUNG_SECONDS / INSPECTION_SECONDS

    assert rig.ctl.eval_json(HALT) == "ok"
    rig.until(BrokerPhase.DOWN)
