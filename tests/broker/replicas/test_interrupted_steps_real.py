"""Real brokers: whatever an interrupted change of a Raft group leaves behind is completed or cleaned up."""

import pytest

from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.replicas import broker_parts
from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.queues.parts import PartKind
from rmqcluster.cluster.core.records import Boot
from tests.broker.replicas.streams_rig import evaluate
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("interrupted")]

BODIES = [b"one", b"two", b"three"]
SERVER_SUPERVISOR = "ra_server_sup_sup"  # starts and stops a broker's replicas of quorum queues


@pytest.fixture(scope="module")
def brokers():
    with rigs(3) as [first, *others]:
        first.start_ready()
        for joiner in others:
            joiner.start_ready(Boot(Purpose.JOIN, "c1", first.settings.node))
        evaluate(first, USER.rstrip("."))
        yield first, *others


def value(rig, expression):
    return rig.ctl.eval_json(json_answer(expression), deadline_seconds=PATIENCE_SECONDS)


def facts(rig, name):
    return next(queue for queue in rig.ctl.replicas.look().queues if queue.name == name)


def await_whole(rig, name):
    wait_until(lambda: len(facts(rig, name).caught_up) == 3, PATIENCE_SECONDS, "three replicas have caught up")


def read(rig, name, **arguments):
    with channel(rig) as on:
        on.basic_qos(prefetch_count=len(BODIES))
        deliveries = on.consume(name, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
        return [next(deliveries)[2] for _ in BODIES]


def cut(caller, call, rig, process, request):
    """Begin `call` on the broker `caller`, and kill it once it has sent `request` to the `process` of `rig`."""
    evaluate(rig, f"sys:suspend({process})")
    evaluate(caller, f"register(caller, spawn(fun() -> {call} end))")
    mailbox = f'iolist_to_binary(io_lib:format("~w", [process_info(whereis({process}), messages)]))'
    wait_until(lambda: request in value(rig, mailbox), PATIENCE_SECONDS, f"{process} is asked for {request}")
    evaluate(caller, "exit(whereis(caller), kill)")
    evaluate(rig, f"sys:resume({process})")


class Queue:
    """A quorum queue with messages that the first broker leads. The steps concern its replica on the third."""

    def __init__(self, brokers, name):
        self.first, self.second, self.third = brokers
        self.name = name
        self.group = f"'/fog_{name}'"
        self.arguments = f'<<"/fog">>, <<"{name}">>, \'{self.third.settings.node}\''
        with channel(self.first) as on:
            declare(on, name, "quorum", {"x-queue-leader-locator": "client-local"})
            for body in BODIES:
                on.basic_publish("", name, body)
        await_whole(self.first, name)

    def uid(self):
        return value(self.third, f"ra_directory:uid_of(quorum_queues, {self.group})")

    def runs(self):
        return value(self.third, f"is_pid(whereis({self.group}))")

    def is_kept(self, uid):
        return (self.third.volume.data_dir / "kept-replicas" / uid / "config").exists()

    def remove(self):
        evaluate(self.first, f"ok = rabbit_quorum_queue:delete_member({self.arguments})")

    def leave_group(self):
        server = f"{{{self.group}, '{self.third.settings.node}'}}"
        evaluate(self.first, f"{{ok, _, _}} = ra:remove_member({{{self.group}, node()}}, {server})")
        unlisted = ("/fog", self.name, self.third.settings.node)
        wait_until(lambda: unlisted in self.first.ctl.replicas.look().unlisted, PATIENCE_SECONDS, "it is unlisted")

    def cut_addition(self, rig, process, request):
        self.remove()
        cut(self.first, f"rabbit_quorum_queue:add_member({self.arguments}, promotable, 600000)", rig, process, request)
        wait_until(self.runs, PATIENCE_SECONDS, "the new replica runs")

    def settle(self):
        expression = broker_parts.settle(self.third.settings.node, [facts(self.third, self.name)])
        return self.third.ctl.eval_json(expression, deadline_seconds=PATIENCE_SECONDS)[self.third.settings.node]

    def assert_grows(self):
        self.first.ctl.replicas.grow()
        await_whole(self.first, self.name)
        assert not self.first.ctl.replicas.look().unlisted
        assert read(self.third, self.name) == BODIES


def test_a_replica_that_was_started_but_never_joined_makes_way(brokers):
    queue = Queue(brokers, "started")
    queue.cut_addition(queue.third, SERVER_SUPERVISOR, "start_child")
    leftover = queue.uid()

    queue.assert_grows()
    assert queue.uid() != leftover


def test_a_replica_that_joined_but_was_never_listed_stays(brokers):
    queue = Queue(brokers, "joined")
    queue.cut_addition(queue.first, queue.group, "$ra_join")
    joined = queue.uid()

    assert queue.settle() == []
    queue.assert_grows()
    assert queue.uid() == joined


def test_a_replica_that_only_left_its_group_is_set_aside(brokers):
    queue = Queue(brokers, "left")
    leftover = queue.uid()
    queue.leave_group()

    queue.assert_grows()
    assert queue.is_kept(leftover)


def test_a_replica_that_was_stopped_but_never_deleted_is_set_aside(brokers):
    queue = Queue(brokers, "stopped")
    leftover = queue.uid()
    removal = f"rabbit_quorum_queue:delete_member({queue.arguments})"
    cut(queue.first, removal, queue.third, SERVER_SUPERVISOR, "terminate_child")

    queue.assert_grows()
    assert queue.is_kept(leftover)


def test_a_replica_stays_while_its_removal_is_not_committed(brokers):
    queue = Queue(brokers, "uncommitted")
    uid = queue.uid()
    evaluate(queue.second, f"sys:suspend({queue.group})")
    queue.leave_group()
    [(_, _, reason)] = queue.settle()
    uid_afterwards = queue.uid()
    evaluate(queue.second, f"sys:resume({queue.group})")

    assert "cluster_change_not_permitted" in reason
    assert uid_afterwards == uid
    queue.assert_grows()


def test_a_replica_stays_while_its_group_does_not_answer(brokers):
    queue = Queue(brokers, "silent")
    queue.cut_addition(queue.third, SERVER_SUPERVISOR, "start_child")
    uid = queue.uid()
    evaluate(queue.second, f"sys:suspend({queue.group})")
    refusals = queue.settle()
    afterwards = (queue.uid(), queue.runs())
    evaluate(queue.second, f"sys:resume({queue.group})")

    assert len(refusals) == 1
    assert afterwards == (uid, True)
    queue.assert_grows()


def down_coordinators(rig):
    return [part for part in rig.ctl.replicas.look().down_parts if part.kind is PartKind.COORDINATOR]


@pytest.fixture(scope="module")
def tables_without_coordinator(brokers):
    """Declare the cluster's first stream. Return each broker's table of Ra's names as it was before."""
    assert not down_coordinators(brokers[0])
    paths = [next(rig.volume.data_dir.glob("coordination/*/names.dets")) for rig in brokers]
    tables = {rig: (path, path.read_bytes()) for rig, path in zip(brokers, paths, strict=True)}
    with channel(brokers[0]) as on:
        declare(on, "log", "stream")
        for body in BODIES:
            on.basic_publish("", "log", body)
    return tables


def test_a_stream_gets_its_replica_although_the_caller_dies(brokers, tables_without_coordinator):
    first, _, third = brokers
    arguments = f'<<"/fog">>, <<"log">>, \'{third.settings.node}\''
    await_whole(first, "log")
    evaluate(first, f"ok = rabbit_stream_queue:delete_replica({arguments})")
    wait_until(lambda: len(facts(first, "log").caught_up) == 2, PATIENCE_SECONDS, "two replicas are left")
    leader = value(first, "element(2, element(3, ra:members({rabbit_stream_coordinator, node()})))")
    leading = next(rig for rig in brokers if rig.settings.node == leader)
    caller = next(rig for rig in brokers if rig is not leading)
    cut(caller, f"rabbit_stream_queue:add_replica({arguments})", leading, "rabbit_stream_coordinator", "add_replica")

    first.ctl.replicas.grow()
    await_whole(first, "log")
    assert read(third, "log", **{"x-stream-offset": "first"}) == BODIES


@pytest.mark.parametrize("lost_count", [1, 2])
def test_coordinators_that_ra_has_forgotten_are_replaced(brokers, tables_without_coordinator, lost_count):
    """With the earlier table, a broker is in the state in which a kill in the first half second leaves it."""
    survivor = brokers[-1]
    lost = brokers[:lost_count]
    await_whole(survivor, "log")
    for rig in lost:
        rig.process.kill()
        rig.until(BrokerPhase.DOWN)
        path, table = tables_without_coordinator[rig]
        path.write_bytes(table)
        rig.start_ready(Boot(Purpose.DATA, "c1"))
    parts = down_coordinators(survivor)
    assert [part.node for part in parts] == [rig.settings.node for rig in lost]

    for part in parts:
        survivor.ctl.eval_json(broker_parts.start(part.node, [part]), deadline_seconds=PATIENCE_SECONDS)
    await_whole(survivor, "log")
    assert not down_coordinators(survivor)
    for rig in brokers:
        assert read(rig, "log", **{"x-stream-offset": "first"}) == BODIES
