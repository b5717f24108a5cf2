"""Real brokers: a stream is judged by the processes that run, whatever counters earlier ones have left."""

import pytest

from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("streams")]

NAME = 'rabbit_misc:r(<<"/fog">>, queue, <<"log">>)'
FIELDS = '[{offset, 1, counter, ""}, {committed_offset, 2, counter, ""}, {epoch, 3, counter, ""}]'
PROCESS = "element(2, hd(supervisor:which_children(osiris_server_sup)))"


def inspect(rig):
    [stream] = rig.ctl.replicas.queues().queues
    return stream


def is_at_rest(stream):
    return len(stream.caught_up) == 2 and not stream.behind


@pytest.fixture(scope="module")
def brokers():
    with rigs(2) as [first, second]:
        first.start_ready()
        second.start_ready(Boot(Purpose.JOIN, "c1", first.settings.node))
        evaluate(first, USER.rstrip("."))
        with channel(first) as on:
            declare(on, "log", "stream")
            for _ in range(5):
                on.basic_publish("", "log", b"entry")
        yield first, second


@pytest.fixture
def by_role(brokers):
    wait_until(lambda: is_at_rest(inspect(brokers[0])), PATIENCE_SECONDS, "the replica has caught up")
    leader = inspect(brokers[0]).leader
    writer, replica = sorted(brokers, key=lambda rig: rig.settings.node != leader)
    return {"writer": writer, "replica": replica}


@pytest.mark.parametrize(("role", "earlier_role"), [("writer", "replica"), ("replica", "writer")])
def test_the_counter_of_an_earlier_role_is_ignored(by_role, role, earlier_role):
    rig = by_role[role]
    counter = f"{{osiris_{earlier_role}, {NAME}}}"
    evaluate(rig, f"counters:put(osiris_counters:new({counter}, {FIELDS}), 3, 1)")
    stream = inspect(rig)
    evaluate(rig, f"osiris_counters:delete({counter})")

    assert is_at_rest(stream)
    assert stream.leader == by_role["writer"].settings.node


@pytest.mark.parametrize("role", ["replica", "writer"])
def test_a_killed_process_is_not_online_though_its_counter_stays(by_role, role):
    rig = by_role[role]
    coordinators = "|| Node <- [node() | nodes()], is_pid(rpc:call(Node, erlang, whereis, [rabbit_stream_coordinator]))"
    evaluate(rig, f"[sys:suspend({{rabbit_stream_coordinator, Node}}) {coordinators}], exit({PROCESS}, kill)")
    stream = inspect(rig)
    evaluate(rig, f"[sys:resume({{rabbit_stream_coordinator, Node}}) {coordinators}]")

    assert rig.settings.node not in {stream.leader, *stream.online, *stream.caught_up}


def test_a_replica_that_is_still_starting_is_neither_down_nor_behind(by_role):
    writer = by_role["writer"]
    replica = by_role["replica"]
    evaluate(writer, "sys:suspend(osiris_replica_reader_sup)")
    evaluate(replica, f"exit({PROCESS}, kill)")
    evaluate(writer, f'osiris:write({PROCESS}, undefined, 1, <<"entry">>)')
    wait_until(lambda: replica.settings.node in inspect(writer).online, PATIENCE_SECONDS, "it is started again")
    stream = inspect(writer)
    evaluate(writer, "sys:resume(osiris_replica_reader_sup)")

    assert not stream.behind
    assert replica.settings.node in stream.online - stream.caught_up


def test_a_replica_whose_supervisor_is_busy_is_neither_down_nor_caught_up(by_role):
    replica = by_role["replica"]
    evaluate(replica, "sys:suspend(osiris_server_sup)")
    stream = inspect(replica)
    evaluate(replica, "sys:resume(osiris_server_sup)")

    assert replica.settings.node in stream.online - stream.caught_up
