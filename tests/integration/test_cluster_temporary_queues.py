"""Which of a lost member's queues are removed. tests/robustness/test_other_clients.py has more clients and faults."""

from contextlib import suppress

import pytest
from other_clients import fleet
from pika.exceptions import AMQPError, ConnectionClosedByBroker
from support import PATIENCE_SECONDS, never, series_with_khepri, wait_until

from rmqcluster.broker.version import find_scripts
from rmqcluster.client.topology import through_any
from rmqcluster.core.queues.temporary import SETTING
from rmqcluster.core.versions import can_run_janitor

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


@pytest.mark.ci
@pytest.mark.proves("C2")
def test_default_clients_work_while_a_member_is_away(members, tmp_path):
    servers = members.servers(user="app1", secret="application", vhost="app1")
    beside = servers.but(servers.listed[1:2])
    policy = ("--vhost", "app1", "local")
    members.ctl(2, "set_policy", *policy, "^celery$", '{"queue-leader-locator": "client-local"}')
    through_any(beside, lambda channel: channel.queue_declare("celery", durable=True), "not declared")
    members.ctl(2, "clear_policy", *policy)

    with fleet.running(tmp_path, servers.listed, ("pika", "aio_pika", "celery")) as clients:
        await_janitors(members, "true")
        members.kill(1)
        clients.assert_served("while it is away")
    through_any(beside, delete, "not deleted")


@pytest.mark.release
def test_without_the_setting_only_the_temporary_queues_of_an_exited_broker_are_removed(make_cluster):
    members = make_cluster(settings={SETTING: ""}, series=series_with_khepri())
    members.form()
    assert f"{SETTING}=unreachable" in members.cli(2, "doctor").stdout
    await_janitors(members, "false")
    with members.channel(1) as channel:
        declare(channel)
        members.pause(1)
        wait_until(lambda: "BLOCKED" in members.cli(2, "status").stdout, PATIENCE_SECONDS, "status names them")
        status = " ".join(members.cli(2, "status").stdout.split())
        print(status)
        assert "/fog lost.exclusive, lost.transient" in status
        assert "clients OK" not in status
        members.resume(1)
        members.await_members()
        assert channel.basic_get("lost.transient")[2] == b"waiting"

        members.kill(1)
        wait_until(lambda: names(members) == {"durable"}, PATIENCE_SECONDS, "the temporary queues are removed")
        with suppress(AMQPError):
            channel.connection.close()


@pytest.mark.release
def test_the_queues_of_a_broker_without_a_janitor_are_left_alone(members):
    """Its mark is of an earlier boot, as after going back to an earlier release."""
    await_janitors(members, "true")
    members.kill(1)
    members.start(1, extra={SETTING: "never"})
    members.await_members()
    through_any(members.servers().but(members.servers().listed[:1]), declare, "not declared")
    members.kill(1)

    never(lambda: "transient" not in names(members), 10, "its queue was removed")
    members.heal()
    through_any(members.servers(), delete, "not deleted")


@pytest.mark.release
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
        members.heal()
        bystander.queue_declare("lost.durable", passive=True)
        delete(bystander)
