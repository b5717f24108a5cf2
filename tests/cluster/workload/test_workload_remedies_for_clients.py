"""The remedies for connections, resources, refusals and memory are applied to a real broker, and end their warnings."""

import os
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pika
import pytest
from pika.exceptions import AMQPError

from rmqcluster.deploy.demo.state import HOST
from tests.cluster.workload.remedies_rig import Watcher, close, commands_of, running_broker, said, warnings_of
from tests.cluster.workload.simulated_workload import MIB
from tests.support import workload_rig
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.stream_client import StreamRefused
from tests.support.workload_rig import PASSWORD, PERSISTENT, VHOST

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.xdist_group("remedies-for-clients"),
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting a small volume needs root"),
]
PERMIT = "deprecated_features.permit"


@pytest.fixture(scope="module")
def shared_broker(needs_broker, needs_redis):
    with running_broker() as broker:
        yield broker


@pytest.fixture
def broker(shared_broker):
    with shared_broker.cleanup, shared_broker.apps:
        yield shared_broker


def connections_of(broker, account, count):
    return [broker.channel(account).connection for _ in range(count)]


def open_channels(connection, count):
    for _ in range(count):
        connection.channel()


# Connections


def test_a_higher_limit_of_a_user_or_a_vhost_lets_more_clients_in(broker):
    limits = {
        "pool": "user-limits/pool/max-connections",
        "threads": "user-limits/threads/max-channels",
        f"connections of vhost {VHOST}": f"vhost-limits/{VHOST}/max-connections",
    }
    for account in ("pool", "threads"):
        broker.apps.add_account(account)
    for path in limits.values():
        broker.apps.api("PUT", path, {"value": 20})
        broker.cleanup.callback(broker.apps.api, "DELETE", path)
    connections_of(broker, "pool", 17)
    [connection] = connections_of(broker, "threads", 1)
    open_channels(connection, 17)
    watcher = Watcher(broker, "connections")

    warnings = watcher.begin(*limits)

    settings = ("the limit of a user that you defined", "the user's max-channels", "the vhost's max-connections")
    for (name, path), setting in zip(limits.items(), settings, strict=True):
        assert setting in said(warnings[name])
        broker.apps.api("PUT", path, {"value": 100})
    connections_of(broker, "pool", 10)
    open_channels(connection, 10)
    watcher.end()


def test_a_higher_limit_helps_an_account_whose_stream_clients_have_used_it_up(broker):
    broker.apps.add_account("readers")
    broker.apps.api("PUT", "user-limits/readers/max-connections", {"value": 20})
    for _ in range(20):
        broker.stream_client("readers")
    watcher = Watcher(broker, "connections")
    assert "20 of at most 20 connections" in watcher.begin("readers")["readers"].text
    with pytest.raises(AMQPError):  # before RabbitMQ 4.3, the stream protocol itself knows no limit
        broker.channel("readers")

    broker.apps.api("PUT", "user-limits/readers/max-connections", {"value": 100})

    broker.channel("readers")
    broker.stream_client("readers")
    watcher.end()


def test_a_leak_and_a_churn_end_with_clients_that_keep_one_channel(broker):
    broker.declare("visits", "classic")
    broker.apps.start("leaker", workload_rig.opens_channels, 15)
    broker.apps.start("script", workload_rig.publishes_once, "visits")
    watcher = Watcher(broker, "connections")

    warnings = watcher.begin("leaker", "script")

    assert "close what it opens" in said(warnings["leaker"])
    assert "keep its connections open" in said(warnings["script"])
    broker.apps.stop("leaker", "script")
    for account in ("leaker", "script"):
        broker.apps.start(account, workload_rig.publishes, "visits", 5)
    watcher.end()


def connections_of_the_application(broker, count):
    """Connects with an account of the settings."""
    login = pika.PlainCredentials("app1", broker.cluster.demo.secret_file("application").read_text().strip())
    parameters = pika.ConnectionParameters(HOST, broker.apps.member.amqp_port, "app1", login, heartbeat=0)
    for _ in range(count):
        broker.cleanup.callback(close, pika.BlockingConnection(parameters))


def test_higher_limits_of_the_members_let_more_clients_in_after_a_restart(broker):
    def connect(applications, others, channels):
        connections_of_the_application(broker, applications)
        open_channels(connections_of(broker, "shop", others)[0], channels)

    broker.restart("connection_max = 30\nchannel_max = 40\n", RMQCLUSTER_CONNECTIONS_MAX="20")
    connect(17, 8, 34)
    watcher = Watcher(broker, "connections")
    settings = {
        "app1": "RMQCLUSTER_CONNECTIONS_MAX",
        "shop": "channel_max",
        f"connections of member {broker.cluster.name(1)}": "connection_max",
    }

    warnings = watcher.begin(*settings)

    assert all(f"raise {setting}" in said(warnings[name]) for name, setting in settings.items())
    broker.restart("connection_max = 300\nchannel_max = 400\n", RMQCLUSTER_CONNECTIONS_MAX="200")
    connect(25, 10, 50)
    watcher.end()


# Resources


def test_fewer_connections_or_higher_limits_give_a_member_resources(broker):
    def share_of(resource):
        return getattr(broker.sample(bool).members[0], resource).share

    def use_up():
        connections = []
        while share_of("descriptors") < 0.83:
            connections += connections_of(broker, "shop", 5)
        while share_of("processes") < 0.83:
            open_channels(connections[-1], 25)
        return connections

    broker.restart(RABBITMQ_MAX_OPEN_FILES="256", RABBITMQ_MAX_NUMBER_OF_PROCESSES="4096")
    watcher = Watcher(broker, "resources")
    connections = use_up()
    warnings = watcher.begin("file descriptors", "Erlang processes")
    assert "fewer connections open" in said(warnings["file descriptors"])
    assert {warning.clients[0].account for warning in warnings.values()} == {"shop"}

    for connection in connections[len(connections) // 2 :]:
        connection.close()
    watcher.end()

    use_up()
    warnings = watcher.begin("file descriptors", "Erlang processes")
    assert "raise the limit of open files" in said(warnings["file descriptors"])
    assert "raise RABBITMQ_MAX_NUMBER_OF_PROCESSES" in said(warnings["Erlang processes"])
    broker.restart(RABBITMQ_MAX_OPEN_FILES="1000", RABBITMQ_MAX_NUMBER_OF_PROCESSES="16384")
    open_channels(connections_of(broker, "shop", 270)[0], 600)
    watcher.end()


# Refusals


class RefusedApplications:
    """Applications that repeat a request, and note when it succeeds. A test corrects one by replacing its request."""

    def __init__(self, broker, requests):
        self.requests = requests
        self.served = set()
        for account in requests:
            broker.apps.start(account, self._repeat, account)

    def _repeat(self, channel, account):
        with suppress(StreamRefused):
            self.requests[account](channel)
            self.served.add(account)
            yield from workload_rig.idles()

    def await_service(self):
        wait_until(lambda: self.served == self.requests.keys(), PATIENCE_SECONDS / 3, "all are served")


def declare(name, **options):
    return lambda channel: channel.queue_declare(name, **options)


def consume(queue, *, global_qos=False, **options):
    def subscribe(channel):
        channel.basic_qos(prefetch_count=1, global_qos=global_qos)
        channel.basic_consume(queue, print, **options)

    return subscribe


def acknowledge(times):
    def get_and_acknowledge(channel):
        channel.confirm_delivery()
        channel.basic_publish("", "receipts", b"work")
        delivery_tag = channel.basic_get("receipts")[0].delivery_tag
        for _ in range(times):
            channel.basic_ack(delivery_tag)
        channel.queue_declare("receipts", passive=True)

    return get_and_acknowledge


def mistakes_and_corrections(broker):
    """For each account: a request that is refused, words of its remedy, and the request as those words correct it."""

    def log_in(user, password):
        return lambda _: broker.apps.connect(user, password).close()

    def log_in_to_streams(password):
        return lambda _: broker.stream_client("streamer", password).close()

    durable = partial(declare, durable=True)
    return {
        "outdated": (log_in("outdated", "old"), "present password", log_in("outdated", PASSWORD)),
        "streamer": (log_in_to_streams("old"), "present password", log_in_to_streams(PASSWORD)),
        "nameless": (log_in("guest", "guest"), "Correct the user name", log_in("nameless", PASSWORD)),
        "squatter": (durable("amq.mine"), "The prefix amq. is reserved", durable("mine")),
        "standby": (consume("solo"), "x-single-active-consumer", consume("in-turn")),
        "twin": (declare("lock", exclusive=True), "its own queue name", declare("lock-2", exclusive=True)),
        "redeclarer": (durable("solo", auto_delete=True), "or passively", declare("solo", passive=True)),
        "repeater": (acknowledge(2), "Settle each delivery once", acknowledge(1)),
    }


def test_corrected_applications_are_served(broker):
    for name in ("solo", "receipts"):
        broker.declare(name, "classic")
    broker.declare("in-turn", "classic", single_active_consumer=True)
    owner = broker.channel()
    owner.queue_declare("lock", exclusive=True)
    owner.basic_consume("solo", print, exclusive=True)
    owner.basic_consume("in-turn", print)
    cases = mistakes_and_corrections(broker)
    applications = RefusedApplications(broker, {account: mistake for account, (mistake, _, _) in cases.items()})
    subjects = {account: account for account in cases} | {"nameless": "unknown logins"}
    watcher = Watcher(broker, "refused", patience=0.04)  # the stream protocol takes 3 s to refuse a login

    warnings = watcher.begin(*subjects.values())

    assert not applications.served
    for account, (_, words, correction) in cases.items():
        assert words in said(warnings[subjects[account]])
        applications.requests[account] = correction
    applications.await_service()
    watcher.end()


def test_the_settings_for_deprecated_features_serve_unchanged_applications(broker):
    broker.restart(
        f"{PERMIT}.global_qos = true\n{PERMIT}.transient_nonexcl_queues = false\n", RMQCLUSTER_TRANSIENT_QUEUES="false"
    )
    broker.declare("jobs", "quorum")
    requests = {"nest": declare("transient", arguments={"x-queue-type": "classic"})}
    if not broker.is_4_3:  # from then on, a quorum queue accepts global QoS
        requests["celery"] = consume("jobs", global_qos=True)
    applications = RefusedApplications(broker, requests)
    watcher = Watcher(broker, "refused")

    warnings = watcher.begin(*requests)

    assert "RMQCLUSTER_TRANSIENT_QUEUES=true" in said(warnings["nest"])
    assert broker.is_4_3 or f"{PERMIT}.global_qos = false" in said(warnings["celery"])
    broker.restart(f"{PERMIT}.global_qos = false\n", RMQCLUSTER_TRANSIENT_QUEUES="true")
    applications.await_service()
    watcher.end()


# Memory


def memory_warning(broker, used_before):
    """Raises the alarm with a limit at two thirds of the growth since then, and returns its warning."""
    used = broker.memory_used()
    print(f"memory: {used_before // MIB} MiB before, {used // MIB} MiB now")
    broker.limit_memory(used_before + 2 * (used - used_before) // 3)
    return Watcher(broker, "alarm").begin("memory")["memory"]


def test_a_quorum_queues_log_leaves_the_memory_by_itself_and_the_export_works_during_an_alarm(broker):
    count = 120
    broker.restart(f"raft.wal_max_size_bytes = {300 * MIB}\n")
    broker.declare("scans", "quorum")
    used_before = broker.memory_used()
    broker.publish("scans", count, bytes(MIB))
    file = broker.cluster.demo.node_directory(1) / "backlog.jsonl"
    broker.cleanup.callback(file.unlink, missing_ok=True)
    sample = broker.sample_with(["scans"], lambda queue: queue.ready == count)
    at_its_alarm = replace(sample.members[0], memory_limit=used_before)
    warning = warnings_of("alarm", lambda _: replace(sample, members=(at_its_alarm,)), 1)["memory"]
    assert warning.queues[0].name == "scans"

    broker.limit_memory(used_before // 2)
    wait_until(lambda: broker.memory_used() < used_before + count * MIB // 2, PATIENCE_SECONDS / 3, "it is flushed")
    broker.follow(*commands_of(warning))

    assert (len(file.read_text().splitlines()), broker.ready("scans")) == (1 + count, 0)


def test_a_prefetch_limit_ends_the_memory_alarm_of_a_consumer_that_takes_everything(broker):
    count = 30_000
    broker.restart()
    broker.declare("inbox", "classic")
    used_before = broker.memory_used()
    broker.apps.start("greedy", workload_rig.never_acknowledges, "inbox", 0)
    with broker.apps.connect("shop") as connection:
        channel = connection.channel()
        for _ in range(count):
            channel.basic_publish("", "inbox", bytes(2000), PERSISTENT)
    broker.sample_with(["inbox"], lambda queue: queue.unacknowledged == count)
    warning = memory_warning(broker, used_before)
    assert (warning.queues[0].name, "prefetch limit" in said(warning)) == ("inbox", True)

    broker.apps.stop("greedy")
    broker.apps.start("modest", workload_rig.consumes, "inbox", prefetch=100)

    wait_until(lambda: not broker.has_alarm(), PATIENCE_SECONDS, "the alarm ends")


def test_closing_the_named_channels_ends_a_memory_alarm_that_no_queue_causes(broker):
    broker.restart()
    used_before = broker.memory_used()
    connections = connections_of(broker, "shop", 3)
    for connection in connections:
        open_channels(connection, 1500)
    warning = memory_warning(broker, used_before)
    assert (warning.clients[0].account, "many connections or channels" in said(warning)) == ("shop", True)

    for connection in connections:
        connection.close()

    wait_until(lambda: not broker.has_alarm(), PATIENCE_SECONDS / 3, "the alarm ends")
