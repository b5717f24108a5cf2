"""Which of a lost member's queues are removed. tests/robustness/test_other_clients.py has more clients and faults."""

from contextlib import suppress

import pytest
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker

from rmqcluster.broker.version import find_scripts
from rmqcluster.client.topology import through_any
from rmqcluster.cluster.core.queues.temporary import SETTING
from rmqcluster.cluster.core.versions import can_run_janitor
from tests.support.common import PATIENCE_SECONDS, never, series_with_khepri, wait_until
from tests.support.other_clients import fleet

HERE = {"x-queue-leader-locator": "client-local", "x-queue-type": "classic"}


@pytest.fixture
def members(formed):
    if not can_run_janitor(find_scripts(formed.environment(1)).version):
        pytest.skip("this RabbitMQ removes them itself")
    formed.heal()
    yield formed
    formed.heal()


def evaluate(cluster, number, expression):
    return cluster.ctl(number, "eval", f"{expression}.").strip()


def await_janitors(cluster, removes_unreachable):
    settings = "lists:usort(erpc:multicall([node() | nodes()], rmqcluster_janitor, removes_unreachable, []))"
    expected = f"[{{ok,{removes_unreachable}}}]"
    wait_until(lambda: evaluate(cluster, 2, settings) == expected, PATIENCE_SECONDS, "all janitors have the setting")


def bring_back(cluster, number):
    """RabbitMQ admits clients just before it has booted. A queue that is deleted then keeps its process and files."""
    cluster.heal()
    cluster.ctl(number, "await_startup")


def await_history(cluster, phrase):
    wait_until(lambda: phrase in " ".join(cluster.cli(2, "history").stdout.split()), PATIENCE_SECONDS, phrase)


def names(cluster):
    listing = '[N || Q <- rabbit_db_queue:get_all(), {_, _, _, <<"lost.", N/binary>>} <- [amqqueue:get_name(Q)]]'
    return set(evaluate(cluster, 2, listing).split('"')[1::2])


def declare(channel):
    channel.queue_declare("lost.exclusive", exclusive=True)
    channel.queue_declare("lost.transient", arguments=HERE)
    channel.queue_declare("lost.durable", durable=True, auto_delete=True, arguments=HERE)
    channel.basic_publish("", "lost.transient", b"waiting")


def delete(channel):
    for name in ("lost.transient", "lost.durable", "celery"):
        channel.queue_delete(name)
    for name in ("celery", "pika", "aio_pika"):
        channel.exchange_delete(name)


@pytest.mark.release
@pytest.mark.proves("C2")
def test_default_clients_work_while_a_member_is_away(members, tmp_path):
    servers = members.servers(user="app1", secret="application", vhost="app1")
    beside = servers.with_servers(servers.listed[1:2])
    policy = ("--vhost", "app1", "local")
    members.ctl(2, "set_policy", *policy, "^celery$", '{"queue-leader-locator": "client-local"}')
    through_any(beside, lambda channel: channel.queue_declare("celery", durable=True), "not declared")
    members.ctl(2, "clear_policy", *policy)

    with fleet.running(tmp_path, servers.listed, ("pika", "aio_pika", "celery")) as clients:
        await_janitors(members, "true")
        members.pause(1)  # or the broker may outlive its supervisor long enough to delete the queues itself
        members.kill(1)
        clients.assert_served("while it is away")
    await_history(members, "of the temporary queues of")
    through_any(beside, delete, "not deleted")


@pytest.mark.slow
def test_without_the_setting_only_the_temporary_queues_of_an_exited_broker_are_removed(make_cluster):
    members = make_cluster(settings={SETTING: ""}, series=series_with_khepri())
    members.form()
    assert f"{SETTING}=unreachable" in members.cli(2, "doctor").stdout
    await_janitors(members, "false")
    with members.channel(1) as channel:
        declare(channel)
        channel.queue_bind("lost.exclusive", "amq.fanout")
        members.pause(1)
        wait_until(lambda: "BLOCKED" in members.cli(2, "status").stdout, PATIENCE_SECONDS, "status names them")
        status = " ".join(members.cli(2, "status").stdout.split())
        print(status)
        assert "/fog lost.exclusive, lost.transient, and publishers to /fog amq.fanout" in status
        assert "clients OK" not in status
        members.resume(1)
        members.await_members()
        assert channel.basic_get("lost.transient")[2] == b"waiting"

        members.kill(1)
        wait_until(lambda: names(members) == {"durable"}, PATIENCE_SECONDS, "the temporary queues are removed")
        with suppress(AMQPError):
            channel.connection.close()


@pytest.mark.slow
def test_a_broker_with_the_removal_off_keeps_its_queues_and_its_guards(members):
    """Its mark is of an earlier boot, as after going back to an earlier release."""
    await_janitors(members, "true")
    members.kill(1)
    members.start(1, extra={SETTING: "never"})
    members.await_members()
    is_guarded = (
        "lists:member({current_function, {rmqcluster_janitor_raft, watch, 0}}, "
        "[process_info(Pid, current_function) || Pid <- processes()])"
    )
    wait_until(lambda: evaluate(members, 1, is_guarded) == "true", PATIENCE_SECONDS, "its Raft systems are watched")
    through_any(members.servers().with_servers(members.servers().listed[:1]), declare, "not declared")
    members.kill(1)

    never(lambda: "transient" not in names(members), 10, "its queue was removed")
    bring_back(members, 1)
    through_any(members.servers(), delete, "not deleted")


@pytest.mark.slow
@pytest.mark.proves("C3")
@pytest.mark.parametrize("auto_delete", [True, False])
def test_the_cancelled_consumer_of_a_durable_queue_is_disconnected_when_it_can_start_over(members, auto_delete):
    await_janitors(members, "true")
    with members.channel(1) as channel:
        channel.queue_declare("lost.durable", durable=True, auto_delete=auto_delete, arguments=HERE)
    with members.channel(2) as consumer, members.channel(2) as bystander:
        consumer.basic_consume("lost.durable", print)
        members.kill(1)
        if not auto_delete:
            consumer.connection.sleep(5)
            members.start(1)
        with pytest.raises(ConnectionClosedByBroker, match="declare again"):
            consumer.connection.sleep(60)
        bring_back(members, 1)
        bystander.queue_declare("lost.durable", passive=True)
        delete(bystander)


@pytest.mark.slow
def test_a_durable_queue_survives_the_return_of_an_expired_queue_of_its_name(members):
    kinds = {"classic", "quorum", "stream"}
    await_janitors(members, "true")
    with members.channel(1) as channel:
        for kind in kinds:
            channel.queue_declare(f"lost.{kind}", arguments=HERE | {"x-expires": 8000})
    members.pause(1)
    for kind in kinds:
        with members.channel(2) as channel, pytest.raises(ChannelClosedByBroker, match="no queue"):
            channel.queue_declare(f"lost.{kind}", passive=True)
    with members.channel(2) as channel:
        for kind in kinds:
            channel.queue_declare(f"lost.{kind}", durable=True, arguments=HERE | {"x-queue-type": kind})
            channel.queue_bind(f"lost.{kind}", "amq.fanout")
        channel.basic_publish("amq.fanout", "", b"before")
        channel.connection.sleep(1)
    members.resume(1)
    members.await_members()

    for kind in kinds:
        await_history(members, f"put back the durable queue 'lost.{kind}'")
    with members.channel(2) as channel:
        channel.basic_publish("amq.fanout", "", b"after")
        channel.basic_qos(prefetch_count=2)
        for kind in kinds:
            offset = {"x-stream-offset": "first"} if kind == "stream" else {}
            deliveries = channel.consume(f"lost.{kind}", arguments=offset, inactivity_timeout=PATIENCE_SECONDS)
            assert [next(deliveries)[2], next(deliveries)[2]] == [b"before", b"after"]
            channel.cancel()
            channel.queue_delete(f"lost.{kind}")
    never(lambda: kinds & names(members), 3, "a queue that a client had deleted came back")


@pytest.mark.slow
def test_a_late_removal_spares_the_queue_that_was_declared_again(members):
    await_janitors(members, "true")
    record = 'element(2, rabbit_db_queue:get({resource, <<"/fog">>, queue, <<"lost.transient">>}))'
    with members.channel(1) as channel:
        declare(channel)
        evaluate(members, 2, f"persistent_term:put(old_queue, {record})")
        delete(channel)
        declare(channel)
        assert evaluate(members, 2, "rmqcluster_janitor_peer:remove_record(persistent_term:get(old_queue))") == "gone"
        assert channel.basic_get("lost.transient")[2] == b"waiting"
        delete(channel)


@pytest.mark.release
@pytest.mark.proves("C3")
def test_the_consumer_of_a_removed_queue_that_answers_late_is_disconnected(members):
    await_janitors(members, "true")
    lookup = (
        '{ok, Q} = rabbit_db_queue:get({resource, <<"/fog">>, queue, <<"lost.transient">>}), P = amqqueue:get_pid(Q)'
    )
    with members.channel(1) as channel:
        channel.queue_declare("lost.transient", arguments=HERE)
        channel.basic_consume("lost.transient", print)
        late = "timer:apply_after(35000, sys, resume, [P])"  # after the next search, even in a settled cluster
        evaluate(members, 1, f"{lookup}, sys:suspend(P), {late}, rmqcluster_janitor_peer:remove_record(Q)")
        with pytest.raises(ConnectionClosedByBroker, match="declare again"):
            channel.connection.sleep(90)
    notes = "[Text || [_, disconnect, Text] <- rmqcluster_janitor:notes()]"
    wait_until(lambda: "disconnected 1 of" in evaluate(members, 1, notes), PATIENCE_SECONDS, "the client is counted")


@pytest.mark.slow
def test_a_consumer_that_has_subscribed_again_stays_connected(members):
    await_janitors(members, "true")
    with members.channel(1) as channel:
        channel.queue_declare("lost.durable", durable=True, arguments=HERE)
    with members.channel(2) as consumer:
        consumer.basic_consume("lost.durable", print)
        members.kill(1)
        consumer.start_consuming()  # until it is cancelled
        evaluate(members, 2, 'rabbit_db_queue:delete_if({resource, <<"/fog">>, queue, <<"lost.durable">>}, [], false)')
        consumer.queue_declare("lost.durable", durable=True, arguments=HERE)
        consumer.basic_consume("lost.durable", print)
        bring_back(members, 1)
        consumer.connection.sleep(3)
        assert consumer.queue_declare("lost.durable", passive=True).method.consumer_count == 1
        delete(consumer)


@pytest.mark.slow
@pytest.mark.alone
def test_a_stall_within_the_grace_period_costs_no_queue_and_no_consumer(members):
    await_janitors(members, "true")
    with members.channel(1) as owner, members.channel(2) as consumer:
        declare(owner)
        deliveries = consumer.consume("lost.transient", auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
        assert next(deliveries)[2] == b"waiting"
        members.pause(1)
        consumer.connection.sleep(8)
        members.resume(1)
        members.await_members()

        assert names(members) == {"exclusive", "transient", "durable"}
        owner.basic_publish("", "lost.transient", b"after")
        assert next(deliveries)[2] == b"after"
        delete(owner)


@pytest.mark.slow
def test_the_link_to_a_frozen_broker_is_dropped_only_by_a_majority(make_cluster):
    """With a grace period that is much shorter than Erlang's own limit."""
    members = make_cluster(settings={"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "1.5"}, series=series_with_khepri())
    members.form()

    def drops():
        return sum("rmqcluster dropped the link" in line for line in members.log(2, 100_000))

    await_janitors(members, "true")
    before = drops()
    for frozen, seconds in (([1], 1), ([1, 3], 5)):
        list(map(members.pause, frozen))
        never(lambda: drops() > before, seconds, f"a link was dropped while {frozen} stalled")
        list(map(members.resume, frozen))
        members.await_members()
    members.pause(1)
    wait_until(lambda: drops() > before, PATIENCE_SECONDS, "the link is dropped before Erlang does that")
