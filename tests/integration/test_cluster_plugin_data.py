"""`finalize`, `retire` and the replacement of a member on real brokers with a plugin that keeps a Mnesia table."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pika
import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.node import khepri_move
from rmqcluster.broker.node.remote import Remote
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import layout, tcp_ports
from tests.support.clusters.cluster import HOST, PERSISTENT
from tests.support.common import PATIENCE_SECONDS, rabbitmq_of, wait_until
from tests.support.mqtt_client import (
    PACKET_ID,
    PUBACK,
    PUBLISH_QOS_1,
    SUBACK,
    SUBSCRIBE,
    receive,
    send,
    session,
    text,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
SECONDS, RETAIN = PATIENCE_SECONDS, 1
APPLICATION = '{application, keeper, [{vsn, "1"}, {modules, [keeper]}, {applications, [kernel, stdlib, rabbit]}]}.'
SHIPPED = ("shovel", "federation", "mqtt", "consistent_hash_exchange", "recent_history_exchange", "jms_topic_exchange")
ON_MNESIA = {"RABBITMQ_FEATURE_FLAGS": "-khepri_db"}  # as after an upgrade from 4.1


def installed(cluster, scripts, plugins=("keeper",)):
    """Builds the plugin. Returns the variables with which a member runs these plugins."""
    place, shipped = cluster.demo.directory / "plugins", scripts.directory.parent / "plugins"
    (ebin := place / "keeper-1" / "ebin").mkdir(parents=True)
    environment = scripts.first_on_path(os.environ) | {"ERL_LIBS": str(shipped)}
    subprocess.run(["erlc", "-o", ebin, Path(__file__).parent / "keeper" / "keeper.erl"], env=environment, check=True)
    (ebin / "keeper.app").write_text(APPLICATION)
    enabled = layout.write(place / "enabled", f"[{','.join(['rabbitmq_management', *plugins])}].\n", cluster.owner)
    return {"RABBITMQ_PLUGINS_DIR": f"{shipped}:{place}", "RABBITMQ_ENABLED_PLUGINS_FILE": str(enabled)}


def form(cluster, variables):
    cluster.redis_start()
    cluster.start(extra=variables)
    cluster.await_members(seconds=SECONDS)


def evaluate(cluster, number, expression):
    environment = cluster.environment(number)
    settings = load(environment, role="client")
    return Remote(settings, environment, []).evaluate(cluster.name(number), settings.cookie, expression, SECONDS)


def value(cluster, number, expression):
    return evaluate(cluster, number, f"base64:encode(iolist_to_binary(rabbit_json:encode(begin {expression} end))).")


@contextmanager
def publisher(cluster, number):
    """Of an application. Each call returns when its message is confirmed."""
    login = pika.PlainCredentials("app1", cluster.secret("application"))
    connection = pika.BlockingConnection(
        pika.ConnectionParameters(HOST, cluster.demo.node(number).amqp_port, "app1", login)
    )
    try:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("later", "x-keeper", durable=True)
        yield lambda: channel.basic_publish("later", "", b"remember", PERSISTENT)
    finally:
        if connection.is_open:
            connection.close()


def keep(cluster, number, count):
    with publisher(cluster, number) as publish:
        for _ in range(count):
            publish()


def status_with(cluster, words):
    return wait_until(lambda: words in (said := cluster.cli(1, "status").stdout) and said, SECONDS, f"status: {words}")


def uses_khepri(cluster):
    return value(cluster, 1, "rabbit_khepri:is_enabled()")


@pytest.mark.proves("H1")
def test_finalize_waits_for_a_plugins_data_and_leaves_the_plugin_working(make_cluster):
    cluster = make_cluster(3, series="4.2")
    form(cluster, installed(cluster, rabbitmq_of("4.2")) | ON_MNESIA)
    keep(cluster, 3, 50)
    table = f"50 rows in the Mnesia table kept_{cluster.name(3)} on {cluster.name(3)}"

    refused = cluster.asked(1, "finalize", "--yes")
    assert (refused.returncode, table in refused.stderr, uses_khepri(cluster)) == (1, True, False)
    said = status_with(cluster, f"RabbitMQ does not migrate: {table}")
    assert ("rmqcluster finalize" in said, f"one copy only: {table}" in said) == (False, True)
    [use] = json.loads(cluster.ask(1, "finalize", "--plan", "--json"))["plugins"]
    assert use == {"name": "keeper", "brought_by": ["keeper"], "exchanges": {"x-keeper": 1}, "holds_data": True}

    # As if the rows had come after the command's last look.
    cancelled = khepri_move.outcome(evaluate(cluster, 1, khepri_move.MOVE))
    assert ([one.rows for one in cancelled.cancelled_by.unmigrated], cancelled.troubles) == ([50], ())
    keep(cluster, 3, 1)
    assert (value(cluster, 3, "keeper:count()"), uses_khepri(cluster)) == (51, False)

    value(cluster, 3, "keeper:deliver(), null")
    status_with(cluster, "to end the upgrade:\n          rmqcluster finalize")
    brokers = cluster.broker_pids()
    assert "keeper uses Mnesia, and is restarted" in cluster.asked(1, "finalize", "--yes").stderr
    assert (uses_khepri(cluster), cluster.broker_pids()) == (True, brokers)
    for number in cluster.numbers:
        keep(cluster, number, number)
    assert [value(cluster, number, "keeper:count()") for number in cluster.numbers] == [1, 2, 3]
    assert "HEALTHY" in status_with(cluster, "3 rows in the Mnesia table")


def test_a_killed_finalize_confirms_no_write_that_it_loses_and_the_plugin_returns(make_cluster):
    cluster = make_cluster(1, series="4.2")
    form(cluster, installed(cluster, rabbitmq_of("4.2")) | ON_MNESIA)
    is_blocked = "is_tuple(mnesia:table_info(keeper:table(), where_to_commit))"
    argv = [sys.executable, "-m", "rmqcluster", "finalize", "--yes"]
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", SECONDS, "the cluster is healthy")
    value(cluster, 1, "sys:suspend(rabbit_ff_controller)")  # holds the move up after the last count

    with publisher(cluster, 1) as publish, subprocess.Popen(argv, env=cluster.environment(1)) as command:
        try:
            wait_until(lambda: value(cluster, 1, is_blocked), SECONDS, "writers are blocked")
        finally:
            command.kill()
        assert "HEALTHY" not in status_with(cluster, "WAIT for the move to Khepri")
        value(cluster, 1, "timer:apply_after(2000, sys, resume, [rabbit_ff_controller]), null")
        with pytest.raises(pika.exceptions.AMQPError):
            publish()

    wait_until(
        lambda: value(cluster, 1, "global:whereis_name(rmqcluster_khepri_move) =:= undefined"), SECONDS, "its end"
    )
    keep(cluster, 1, 2)
    assert (value(cluster, 1, "keeper:count()"), uses_khepri(cluster)) == (2, True)

    value(cluster, 1, "mnesia:stop()")  # as `rabbitmqctl enable_feature_flag` leaves it
    assert "HEALTHY" not in status_with(cluster, "plugin NOT WORKING")


def test_a_cluster_with_the_shipped_plugins_finalizes_and_keeps_its_retained_messages(make_cluster):
    cluster = make_cluster(1, series="4.2")
    [port] = tcp_ports.free_ports(1)
    settings = layout.make_directory(
        layout.make_directory(cluster.demo.node_directory(1), cluster.owner) / "conf.d", cluster.owner
    )
    layout.write(settings / "70-mqtt.conf", f"mqtt.vhost = app1\nmqtt.listeners.tcp.1 = {HOST}:{port}\n", cluster.owner)
    variables = installed(cluster, rabbitmq_of("4.2"), [f"rabbitmq_{name}" for name in SHIPPED])
    form(cluster, variables | ON_MNESIA)
    shovel = {"src-uri": "amqp:///%2Ffog", "src-queue": "from", "dest-uri": "amqp:///%2Ffog", "dest-queue": "to"}
    cluster.ctl(1, "set_parameter", "-p", "/fog", "shovel", "along", json.dumps(shovel))
    cluster.ctl(1, "set_parameter", "-p", "/fog", "federation-upstream", "apps", '{"uri": "amqp:///app1"}')
    cluster.ctl(1, "set_policy", "-p", "/fog", "federated", "^amq.topic$", '{"federation-upstream": "apps"}')
    with session(port, "sensor", cluster.secret("application")) as sensor, cluster.channel(1) as channel:
        send(sensor, PUBLISH_QOS_1 | RETAIN, text("rooms/hall") + PACKET_ID + b"21.5")
        assert receive(sensor) == (PUBACK, PACKET_ID)
        channel.queue_declare("bound", durable=True)
        for kind in ("topic", "x-consistent-hash", "x-recent-history"):
            channel.exchange_declare(kind, kind, durable=True)
            channel.queue_bind("bound", kind, "1")
            channel.basic_publish(kind, "1", b"one")
        # RabbitMQ also migrates the table of a plugin that is no longer enabled.
        history = "rabbitmq_recent_history_exchange"
        value(cluster, 1, f"ok = application:stop({history}), application:unload({history})")
        status_with(cluster, "1 retained MQTT message of app1")

        assert json.loads(cluster.ask(1, "finalize", "--plan", "--json"))["unmigrated"] == []
        cluster.ask(1, "finalize", "--yes")

    cluster.terminate(1)
    cluster.exit_code(1)
    cluster.start(extra=variables)
    cluster.await_members(seconds=SECONDS)
    assert uses_khepri(cluster)
    assert "plugin NOT WORKING" not in status_with(cluster, "HEALTHY")
    with session(port, "display", cluster.secret("application")) as display:
        send(display, SUBSCRIBE, PACKET_ID + text("rooms/hall") + b"\1")
        assert receive(display) == (SUBACK, PACKET_ID + b"\1")
        assert receive(display)[1].endswith(b"21.5")


def test_a_member_is_not_given_up_with_a_plugins_only_copy(make_cluster):
    cluster = make_cluster(3)
    variables = installed(cluster, find_scripts(cluster.environment(1)))
    form(cluster, variables)
    last = cluster.name(3)
    keep(cluster, 3, 5)
    status_with(cluster, "one copy only: 5 rows")

    refused = cluster.asked(1, "retire", "--yes", last)
    assert (refused.returncode, f"5 rows in the Mnesia table kept_{last}" in refused.stderr) == (1, True)
    value(cluster, 3, "keeper:deliver(), null")
    assert json.loads(cluster.ask(1, "retire", "--plan", "--json", last)) == {"refusals": []}

    cluster.kill(3)
    cluster.wipe_disk(3)
    cluster.start(3, extra=variables)
    status_with(cluster, f"only its old disk holds any rows in the Mnesia table kept_{last}")
    replaced = cluster.asked(1, "replace", last, "--yes")
    assert (replaced.returncode, "Data of plugins that is LOST" in replaced.stderr) == (0, True)
    cluster.await_members(seconds=SECONDS)
    keep(cluster, 3, 1)
