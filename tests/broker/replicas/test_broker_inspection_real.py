"""A real broker: what one inspection finds beyond the counters."""

import json
import os

import pytest

from rmqcluster.broker.node import khepri_move
from rmqcluster.broker.version import as_numbers, find_scripts
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.queues import on_purpose, single_copies
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.records import Boot
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, rabbitmq_of, wait_until

pytestmark = pytest.mark.broker

REPLICA = 'amqqueue:get_pid(element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"/fog">>, queue, <<"work">>))))'
WRITE = f"catch ra:process_command({REPLICA}, rabbit_fifo:make_purge(), 100)"


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


@pytest.mark.release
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
            declare(on, "retried", "classic", dead_letters_to("pause"))
            declare(on, "pause", "classic", {"x-message-ttl": 1000, **dead_letters_to("retried")})
            declare(on, "log", "stream")
            on.basic_publish("", "log", b"one")
        assert having("dead_letters") == {"dead"}
        assert rig.ctl.replicas.queues().plugin_data == PluginData()  # RabbitMQ's own tables are nobody's data
        plugins = khepri_move.survey(rig.ctl.eval_json(khepri_move.READ, deadline_seconds=PATIENCE_SECONDS))
        assert plugins == khepri_move.PluginSurvey(PluginData())
        for process, then in ((REPLICA, "ok"), ("ra_log_wal", WRITE)):
            wait_until(lambda: not having("behind"), PATIENCE_SECONDS, "all replicas respond")
            evaluate(f"sys:suspend({process}), {then}")
            wait_until(lambda: "work" in having("unresponsive"), PATIENCE_SECONDS, f"{process} is found to hang")
            evaluate(f"sys:resume({process})")


@pytest.mark.slow
def test_a_synchronised_mirror_is_a_second_copy(monkeypatch):
    """RabbitMQ 4 has no mirrored queues."""
    if as_numbers(find_scripts(os.environ).version) >= (4,):
        monkeypatch.setenv("PATH", rabbitmq_of("3.13").first_on_path(os.environ)["PATH"])
    with rigs(2) as [first, second]:

        def single():
            return single_copies.count(first.ctl.replicas.queues()).largest

        first.start_ready()
        second.start_ready(Boot(Purpose.JOIN, "c1", first.settings.node))
        first.ctl.run("rabbitmqctl", "eval", USER, deadline_seconds=PATIENCE_SECONDS)
        with channel(first) as on:
            for name in ("early", "late", "plain", "marked"):
                declare(on, name, "classic")
            on.queue_purge("early")
            on.basic_publish("", "late", b"from before the mirror")
        policy = {"vhost": "/fog", "name": "ha", "pattern": "early|late", "definition": {"ha-mode": "all"}}
        mark = {"name": on_purpose.PARAMETER, "value": {"/fog": ["mark*"]}}
        first.ctl.import_definitions(json.dumps({"policies": [policy], "global_parameters": [mark]}).encode())
        wait_until(lambda: set(single()) == {"/fog late", "/fog plain"}, 60, "only the empty queue is synchronised")
        second.stop()
        wait_until(lambda: "/fog early" in single(), 60, "its mirror is missed")


@pytest.mark.slow
def test_a_queue_that_is_declared_again_has_other_ids():
    with rigs() as [rig]:

        def ids():
            return {queue.name: queue.ids for queue in rig.ctl.replicas.look().queues}

        rig.start_ready()
        rig.ctl.run("rabbitmqctl", "eval", USER, deadline_seconds=PATIENCE_SECONDS)
        seen = []
        with channel(rig) as on:
            for _ in range(2):
                for kind in ("quorum", "stream"):
                    on.queue_delete(kind)
                    declare(on, kind, kind)
                seen.append(ids())
        assert ids() == seen[1]
        assert [len(seen[0][kind] | seen[1][kind]) for kind in ("quorum", "stream")] == [2, 2]
