"""A member with a bad link is set aside, on three hosts behind the proxy."""

from contextlib import ExitStack, contextmanager, suppress
from itertools import islice

import pika
import pytest

from bench import sides
from bench.table import version
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.links import REDIS
from tests.support import limping_faults as faults
from tests.support import paced_clients
from tests.support.clusters.network import why_impossible
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.limping_faults import Roles

ASIDE_SECONDS = 2 * PATIENCE_SECONDS
REMINDED_SECONDS = 60
STUCK_SECONDS = 8
LATE_REPLY_ATTEMPTS = 15  # not every late reply leaves a client stuck
UNTOUCHED_SECONDS = 20.0  # longer than a named fault has to last
SETTLED_SECONDS = 45.0  # longer than it takes to name a fault and act on it


@pytest.fixture(scope="module")
def side(needs_broker):
    if reason := why_impossible():
        pytest.skip(reason)
    if as_numbers(version()) < (4, 2):
        pytest.skip("only a cluster on Khepri sets a member aside by itself")
    with sides.formed(is_ours=True) as formed_side:
        yield formed_side


def field(cluster, number, name):
    return (cluster.status(number) or {}).get(name)


def await_aside(cluster, number, seen_by):
    def is_aside():
        return field(cluster, seen_by, "set_aside") == cluster.name(number) and not cluster.has_broker(number)

    wait_until(is_aside, ASIDE_SECONDS, f"member {number} is set aside")


def await_reason(cluster, number, text):
    wait_until(lambda: any(text in reason for reason in field(cluster, number, "reasons") or ()), ASIDE_SECONDS, text)


def await_claim(cluster, *serving):
    nodes = [cluster.name(number) for number in serving]
    wait_until(lambda: (field(cluster, 3, "clients") or {}).get("served_by") == nodes, ASIDE_SECONDS, f"{nodes} serve")


def named_faults(cluster):
    """List the faults between members. A link to Redis may be named too."""
    named = field(cluster, 1, "link_faults") or ()
    return [(fault["nodes"], fault["kind"]) for fault in named if REDIS not in fault["nodes"]]


def both_links_of_3(cluster):
    return [([cluster.name(number), cluster.name(3)], "large_packets_lost") for number in (1, 2)]


def runs_replica(cluster, number, name):
    return evaluate(cluster, number, f"is_pid(whereis({name})).").strip() == "true"


def close_broken(connection):
    with suppress(pika.exceptions.AMQPError):
        connection.close()


def await_healthy(cluster):
    wait_until(lambda: field(cluster, 1, "verdict") == "healthy", ASIDE_SECONDS, "the cluster is HEALTHY")


def evaluate(cluster, number, expression):
    return cluster.ctl(number, "--longnames", "eval", expression)


@contextmanager
def reminders_suspended(cluster, number):
    """Keep a member's janitor from reminding its channels. A suspension ends with the process that has made it."""
    suspend = """
        Jobs = [Pid || Pid <- processes(), {_, Stack} <- [process_info(Pid, current_stacktrace)],
                       lists:keymember(rmqcluster_janitor_leaders, 1, Stack)],
        Suspend = fun() -> lists:foreach(fun erlang:suspend_process/1, Jobs), timer:sleep(infinity) end,
        length(Jobs) =:= 3 andalso register(suspender, spawn(Suspend))."""
    wait_until(lambda: evaluate(cluster, number, suspend).strip() == "true", PATIENCE_SECONDS, "the jobs are suspended")
    try:
        yield
    finally:
        evaluate(cluster, number, "exit(whereis(suspender), kill).")


def pass_late_reply(side, attempt):
    """Let member 1 reply to clients of member 3 after member 2 has taken over, and then lose what they send it.

    Asserts that all messages arrive. Returns whether the clients were stuck until they were reminded.
    """
    cluster = side.cluster
    with side.quorum_queues(1, f"late{attempt}") as [queue], side.connect(3) as connection:
        former, heir = (f"{{'app1_{queue}', '{cluster.name(number)}'}}" for number in (1, 2))
        publisher = connection.channel()
        consumer = connection.channel()
        consumer.basic_qos(prefetch_count=1)
        deliveries = consumer.consume(queue, inactivity_timeout=1)

        def receive(seconds=REMINDED_SECONDS):
            return next((body for _, _, body in islice(deliveries, seconds) if body), None)

        def acknowledge_and_publish(body):
            consumer.basic_ack(multiple=True)
            publisher.basic_publish("", queue, body)

        publisher.basic_publish("", queue, b"first")
        assert receive() == b"first"
        with reminders_suspended(cluster, 3):  # so that a reminder has to repair the loss, and cannot prevent it
            with faults.hold_back_data(cluster, Roles(1, 3, 2)):
                acknowledge_and_publish(b"second")
                evaluate(cluster, 1, f"ra:transfer_leadership({former}, {heir}).")
                assert receive() == b"second"
            evaluate(cluster, 3, f"ok = ra:stop_server(quorum_queues, {former}).")  # its reply follows the late ones
            acknowledge_and_publish(b"third")
            evaluate(cluster, 1, f"ra:restart_server(quorum_queues, {former}).")
            without_reminder = receive(STUCK_SECONDS)

        assert (without_reminder or receive()) == b"third"
        acknowledge_and_publish(b"last")
        assert receive() == b"last"
        return without_reminder is None


@pytest.mark.release
@pytest.mark.timeout(900)
def test_a_late_reply_of_a_former_leader_leaves_no_client_stuck(side) -> None:
    was_stuck = any(pass_late_reply(side, attempt) for attempt in range(LATE_REPLY_ATTEMPTS))

    assert was_stuck, "no attempt has provoked the fault, so the repair was not tested"


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J1", "J2", "J3", "J4")
def test_one_end_of_a_broken_link_yields_and_all_clients_are_served(side) -> None:
    cluster = side.cluster
    brokers = cluster.broker_pids()
    with paced_clients.running(side) as clients:
        await_claim(cluster, 1, 2, 3)
        with faults.cut_link(cluster, Roles(1, 2, 3)):
            await_claim(cluster)
            await_aside(cluster, 2, seen_by=3)
            await_claim(cluster, 1, 3)
            clients.await_served()
            [fault] = field(cluster, 3, "link_faults")
            assert (fault["nodes"], fault["kind"]) == ([cluster.name(1), cluster.name(2)], "no_answer")
        await_healthy(cluster)
        assert clients.lost() == 0

    assert [cluster.broker_pid(1), cluster.broker_pid(3)] == [brokers[1], brokers[3]]
    assert any(cluster.name(2) in text for text in cluster.history("aside"))


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J1", "J2")
def test_a_member_that_gets_only_small_packets_is_set_aside(side) -> None:
    cluster = side.cluster
    with paced_clients.running(side) as clients:
        with faults.drop_large_packets(cluster, Roles(3, 1, 2), packets=faults.MEDIUM_PACKETS):
            await_aside(cluster, 3, seen_by=1)
            clients.await_served()
            assert named_faults(cluster) == both_links_of_3(cluster)
        await_healthy(cluster)
        assert clients.lost() == 0


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J1", "J2", "J3", "N4")
def test_a_member_that_nobody_hears_is_named_and_loses_only_its_clients(side) -> None:
    cluster = side.cluster
    brokers = cluster.broker_pids()
    with paced_clients.running(side) as clients:
        with faults.drop_all_data(cluster, Roles(3, 1, 2)):
            wait_until(lambda: named_faults(cluster) == both_links_of_3(cluster), ASIDE_SECONDS, "its links are named")
            clients.await_served(ASIDE_SECONDS)
            assert cluster.broker_pids() == brokers
            assert any("proxy" in text and cluster.name(3) in text for text in cluster.history("disconnect"))
        await_healthy(cluster)
        assert clients.lost() == 0


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J3")
def test_if_no_member_hears_another_the_proxy_keeps_and_admits_clients(side) -> None:
    cluster = side.cluster
    brokers = cluster.broker_pids()
    through_proxy = pika.URLParameters(side.urls()[0])
    with ExitStack() as stack:
        connections = []
        for number in cluster.numbers:
            with side.only(number):
                connections.append(stack.enter_context(pika.BlockingConnection(through_proxy)))
        with faults.drop_all_data_everywhere(cluster, Roles()):
            wait_until(lambda: named_faults(cluster), ASIDE_SECONDS, "the links are named")
            for connection in connections:
                connection.sleep(UNTOUCHED_SECONDS / 2)
            connections.append(stack.enter_context(pika.BlockingConnection(through_proxy)))
            assert all(connection.channel().is_open for connection in connections)
    await_healthy(cluster)

    assert cluster.broker_pids() == brokers


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J3")
def test_the_only_copy_of_a_used_queue_leaves_it_to_the_operator(side) -> None:
    """In this fault the member does not reach Redis, where the drain is requested. Repairs go on meanwhile."""
    cluster = side.cluster
    here = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
    with ExitStack() as stack:
        channel = side.connect(3).channel()
        stack.callback(close_broken, channel.connection)
        channel.confirm_delivery()
        channel.queue_declare("mail", durable=True, arguments=here)
        channel.basic_publish("", "mail", b"kept", pika.BasicProperties(delivery_mode=2))
        broker = cluster.broker_pid(3)
        with side.connect(1) as connection:
            connection.channel().queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum"})
        with faults.drop_large_packets(cluster, Roles(3, 1, 2)):
            await_reason(cluster, 1, "only copy of the queue app1 mail")
            never(lambda: field(cluster, 1, "set_aside"), UNTOUCHED_SECONDS, "it was set aside")
            evaluate(cluster, 2, "ok = ra:stop_server(quorum_queues, {app1_orders, node()}).")
            wait_until(lambda: runs_replica(cluster, 2, "app1_orders"), ASIDE_SECONDS, "the replica runs again")
            assert cluster.broker_pid(3) == broker
            drained = cluster.cli(1, "drain", cluster.name(3), "--yes")
            assert drained.returncode == 0, drained.stderr
            await_aside(cluster, 3, seen_by=1)
    await_healthy(cluster)

    with side.connect(3) as connection:
        assert connection.channel().basic_get("mail")[2] == b"kept"


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.proves("J3")
def test_it_returns_at_once_when_a_second_member_is_lost(side) -> None:
    """A classic queue that nobody uses does not keep its member in service."""
    cluster = side.cluster
    with side.connect(3) as connection:
        here = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
        connection.channel().queue_declare("idle", durable=True, arguments=here)
        connection.channel().basic_publish("", "idle", b"waits")
    with paced_clients.running(side) as clients:
        with faults.cut_link(cluster, Roles(2, 3, 1), only_brokers=True):
            await_aside(cluster, 3, seen_by=1)
            cluster.kill(2)
            wait_until(lambda: cluster.has_broker(3), PATIENCE_SECONDS, "member 3 boots")
            clients.await_served(ASIDE_SECONDS)
        cluster.start(2)
        await_healthy(cluster)
        assert clients.lost() == 0


@pytest.mark.release
@pytest.mark.timeout(600)
def test_during_a_pause_drain_and_revive_do_it_by_hand(side) -> None:
    """Here the member reads the request from Redis itself."""
    cluster = side.cluster
    cluster.ask(1, "pause")
    with faults.cut_link(cluster, Roles(1, 2, 3)):
        await_reason(cluster, 2, "automatic actions are paused")
        cluster.ask(1, "drain", cluster.name(2), "--yes")
        await_aside(cluster, 2, seen_by=3)
    cluster.ask(1, "revive", cluster.name(2))
    cluster.ask(1, "resume")
    await_healthy(cluster)

    assert any("the operator revives it" in text for text in cluster.history("return"))


@pytest.mark.release
@pytest.mark.timeout(600)
def test_the_loss_on_accepted_links_is_no_fault(side) -> None:
    """One member's setting is enough. It stays in force, so this test is the last."""
    cluster = side.cluster
    links = ",".join(f"{cluster.name(number)}/{cluster.name(3)}" for number in (1, 2))
    cluster.kill(2)
    cluster.start(2, extra={"RMQCLUSTER_ACCEPTED_LINKS": links})
    cluster.await_members()
    await_healthy(cluster)
    brokers = cluster.broker_pids()

    with faults.lose_packets(cluster, Roles(3, 1, 2)):
        never(lambda: named_faults(cluster), SETTLED_SECONDS, "an accepted link was named")

    assert cluster.broker_pids() == brokers
