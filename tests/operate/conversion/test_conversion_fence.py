"""The fence on a real member with the plugins for other protocols: whom it stops, what it refuses, and who ends it."""

import itertools
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pika
import pytest

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.http import api_path
from rmqcluster.cluster.core.queues.helpers import JOURNAL, helper_name
from rmqcluster.cluster.core.versions import is_older
from tests.operate.conversion.fence_rig import USER, Member, Shop
from tests.support import other_protocols, releases
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.other_protocols import AMQP_OPEN, MQTT_ACCEPTED, MQTT_BAD_LOGIN, MQTT_PUBLISH

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(600)]
QUORUM, CLASSIC = {"x-queue-type": "quorum"}, {"x-queue-type": "classic"}
BACKLOG = 1500


@pytest.fixture(scope="module")
def member():
    cluster = Cluster(1)
    try:
        yield Member(cluster)
    finally:
        cluster.close()


@pytest.fixture
def shop(member):
    made = Shop(member)
    yield made
    member.admin.send("DELETE", api_path("vhosts", made.vhost))


def succeeded(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def hold(channel, queue, count):
    deliveries = channel.consume(queue, inactivity_timeout=PATIENCE_SECONDS)
    return [next(deliveries)[0].delivery_tag for _ in range(count)]


# A command that dies


@pytest.mark.release
@pytest.mark.proves("H5")
def test_the_lease_holder_finishes_and_status_is_not_healthy_meanwhile(member, shop):
    shop.fill("orders", BACKLOG)
    wait_until(lambda: "HEALTHY" in member.status(), PATIENCE_SECONDS, "a healthy cluster")

    shop.kill_convert_at("replacing", "orders")

    wait_until(lambda: "HEALTHY" in member.status(), 120, "the end of the conversion")
    assert member.evaluate("whereis(rmqcluster_gate)") == "undefined"
    assert (shop.types(), member.journal()) == ({"orders": "quorum"}, [])
    assert shop.take("orders") == list(range(BACKLOG))


def test_a_mistyped_vhost_gets_the_name_from_the_broker(member, shop):
    done = member.cluster.cli(1, "convert", "--all", "--vhost", f"{shop.vhost}x")

    assert (done.returncode, f"Did you mean {shop.vhost}?" in done.stderr) == (64, True), done.stderr


def test_a_second_command_waits_for_the_lease_holder(member, shop):
    shop.fill("orders", 10 * BACKLOG)
    shop.kill_convert_at("replacing", "orders")
    wait_until(lambda: member.cluster.logged(1, f"conversion: {shop.vhost}"), PATIENCE_SECONDS, "the takeover")

    assert "waiting for it" in succeeded(member.cluster.cli(1, "convert", "--vhost", shop.vhost, "orders", "--yes"))
    assert shop.take("orders") == list(range(10 * BACKLOG))


def test_it_is_finished_after_all_members_have_died_too(member, shop):
    shop.fill("orders", BACKLOG)
    shop.kill_convert_at("replacing", "orders")
    member.cluster.kill(1)
    member.start()

    wait_until(lambda: not member.journal(), 120, "the end of the conversion")
    assert shop.take("orders") == list(range(BACKLOG))


def test_goals_that_a_policymaker_adds_or_puts_back_are_not_pursued(member, shop):
    shop.fill("orders", BACKLOG)
    bystander = Shop(member)
    bystander.fill("mail", 1)
    bystander.fill(helper_name("mail"), 1, QUORUM)
    forged = {"vhost": bystander.vhost, "name": "mail", "helper": helper_name("mail"), "arguments": QUORUM}
    path = api_path("global-parameters", JOURNAL)

    with bystander.channel() as channel:
        shop.kill_convert_at("replacing", "orders")
        [journal] = member.journal()
        member.admin.send("PUT", path, {"value": journal | {"queues": [forged, *journal["queues"]]}})
        wait_until(lambda: not member.steps("").is_mandated(), 120, "the end of the conversion")
        assert (shop.types(), member.journal()[0]["queues"]) == ({"orders": "quorum"}, [forged])

        member.admin.send("PUT", path, {"value": journal})
        assert member.steps("replayed").take_over() == ([], 0)
        assert channel.queue_declare("mail", passive=True).method.message_count == 1
    assert bystander.types()["mail"] == "classic"

    # As an earlier release leaves it, an operator can finish it.
    member.admin.send("PUT", path, {"value": {"run": "earlier", "queues": [forged], "defaults": []}})
    succeeded(member.cluster.asked(1, "convert"))
    assert (bystander.types(), bystander.count("mail")) == ({"mail": "quorum"}, 2)


@pytest.mark.release
@pytest.mark.proves("H3")
def test_a_conversion_that_fails_for_good_is_not_tried_again(member, shop):
    shop.fill("orders", BACKLOG)
    shop.kill_convert_at("replacing", "orders")
    full = {"pattern": "^orders$", "definition": {"max-length": 5, "overflow": "reject-publish"}}
    member.admin.send("PUT", api_path("policies", shop.vhost, "full"), full)

    wait_until(lambda: member.cluster.logged(1, "wait in helper queues"), 120, "the lease holder gives up")
    assert not member.steps("").is_mandated()
    assert shop.count(helper_name("orders")) > 0
    assert "UNFINISHED" in wait_until(lambda: (text := member.status()).count("UNFINISHED") and text, 60, "the note")

    member.admin.send("DELETE", api_path("policies", shop.vhost, "full"))
    succeeded(member.cluster.asked(1, "convert"))
    assert sorted(shop.take("orders")) == list(range(BACKLOG))


# Messages that expire


@pytest.mark.release
@pytest.mark.proves("H1", "H3")
def test_overdue_messages_at_a_consumer_are_refused_in_any_queue(shop):
    shop.fill("orders", 1)
    policy = {"pattern": "^policy", "definition": {"message-ttl": 2000}}
    shop.member.admin.send("PUT", api_path("policies", shop.vhost, "ttl"), policy)
    kinds = {"classic": CLASSIC, "quorum": QUORUM, "priorities": {"x-max-priority": 3}}
    cases = list(itertools.product(("argument", "policy", "message"), kinds))
    with shop.channel() as channel:
        for source, kind in cases:
            name, arguments = (
                f"{source}.{kind}",
                kinds[kind] | ({"x-message-ttl": 2000} if source == "argument" else {}),
            )
            channel.queue_declare(name, durable=True, arguments=arguments)
            channel.basic_consume(name, lambda *_: None)
            shop.fill(name, 20, arguments, "2000" if source == "message" else None)

        done = shop.convert("orders", "--yes")

        assert done.returncode == 1
        assert [case for case in cases if f"{'.'.join(case)}: 20 unacknowledged messages" not in done.stdout] == []
        channel.queue_declare("orders", passive=True)  # it is still connected
    assert shop.types()["orders"] == "classic"


def test_they_are_looked_for_again_before_the_fence(member, shop):
    """The plan was made without them, as for a conversion that is continued."""
    shop.fill("slow", 0, {"x-message-ttl": 2000})
    with shop.channel() as channel:
        channel.basic_consume("slow", lambda *_: None)
        shop.fill("slow", 20, {"x-message-ttl": 2000})
        entry = {"vhost": shop.vhost, "name": "slow", "helper": helper_name("slow"), "arguments": QUORUM}
        journal = {"run": "earlier", "queues": [entry], "defaults": []}
        member.admin.send("PUT", api_path("global-parameters", JOURNAL), {"value": journal})

        done = member.cluster.asked(1, "convert")

        assert done.returncode == 1
        assert "slow: 20 unacknowledged messages" in done.stderr
        channel.queue_declare("slow", passive=True)
    assert (shop.types(), member.journal()) == ({"slow": "classic"}, [])


def test_young_messages_at_a_consumer_come_back(shop):
    shop.fill("orders", 20, {"x-message-ttl": 120000})
    with shop.channel() as channel:
        hold(channel, "orders", 20)
        succeeded(shop.convert("orders", "--yes"))

    assert shop.take("orders") == list(range(20))


def test_a_busy_queue_with_a_short_ttl_is_named_and_converted(shop):
    arguments, ended = {"x-message-ttl": 4000}, Event()
    shop.fill("ticks", 0, arguments)
    shop.fill("offers", 3, QUORUM, "25000")

    def work():
        with suppress(pika.exceptions.AMQPConnectionError), shop.channel() as channel:
            for _ in range(3):
                channel.basic_publish("", "ticks", b"0")
            for method, _, _ in channel.consume("ticks"):
                channel.basic_publish("", "ticks", b"0")
                if ended.wait(0.05):
                    break
                channel.basic_ack(method.delivery_tag)

    with ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        try:
            done = shop.convert("ticks", "--yes")
        finally:
            ended.set()
    worker.result()

    assert all(f"{name}: messages in it expire within" in succeeded(done) for name in ("ticks", "offers"))
    assert shop.types()["ticks"] == "quorum"


def test_the_plan_tells_a_consumer_with_global_qos_from_others(shop):
    with shop.channel() as ordinary, shop.channel() as limited:
        for name, channel in (("orders", ordinary), ("celery", limited)):
            shop.fill(name, 0)
            channel.basic_qos(prefetch_count=5, global_qos=channel is limited)
            channel.basic_consume(name, lambda *_: None)

        plan = json.loads(succeeded(shop.convert("--all", "--plan", "--json")))

    assert [queue["name"] for queue in plan["queues"]] == ["orders"]
    assert [(reason["queue"], reason["kind"]) for reason in plan["stays_classic"]] == [("celery", "global_qos")]


# Consumers without a channel


def shovel(shop, source, target, **more):
    """It belongs to the vhost of its source."""
    value = {"src-protocol": "local", "src-uri": shop.uri, "src-queue": source, "reconnect-delay": 1}
    value |= {"dest-protocol": "local", "dest-uri": target.uri, "dest-queue": "out"}
    shop.member.admin.send("PUT", api_path("parameters", "shovel", shop.vhost, "pump"), {"value": value | more})


def static_shovel(shop, source, target):
    declaration = f"""{{'queue.declare', [{{queue, <<"{source}">>}}, {{passive, true}}]}}"""  # RabbitMQ 4.2 needs one
    ends = [
        (shop.uri, f'{{queue, <<"{source}">>}}, {{declarations, [{declaration}]}}'),
        (target.uri, '{dest_exchange, <<>>}, {dest_routing_key, <<"out">>}'),
    ]
    source_end, target_end = (f'[{{protocol, local}}, {{uris, ["{uri}"]}}, {more}]' for uri, more in ends)
    shop.member.evaluate(f"""
        {{ok, Config}} = rabbit_shovel_config:parse(pump, [{{source, {source_end}}}, {{destination, {target_end}}},
            {{ack_mode, on_confirm}}, {{reconnect_delay, 1}}]),
        {{ok, _}} = supervisor:start_child(rabbit_shovel_sup, #{{id => pump, type => supervisor,
            start => {{rabbit_shovel_worker_sup, start_link, [pump, Config]}}}})""")


@pytest.fixture
def two_shops(member, shop):
    if is_older(member.version, "4.2"):
        pytest.skip("local shovels need RabbitMQ 4.2")
    other = Shop(member)
    shop.fill("in", 0)
    other.fill("out", 0)
    yield shop, other
    member.evaluate("[supervisor:Do(rabbit_shovel_sup, pump) || Do <- [terminate_child, delete_child]]")
    member.admin.send("DELETE", api_path("vhosts", other.vhost))


@pytest.mark.parametrize("start", [shovel, static_shovel])
def test_a_local_shovel_pauses_for_either_end_and_loses_nothing(two_shops, start):
    source, target = two_shops
    start(source, "in", target)
    source.fill("in", 1)
    wait_until(lambda: target.count("out") == 1, PATIENCE_SECONDS, "the shovel runs")
    ended, numbers = Event(), itertools.count(1)

    def publish():
        with source.channel() as channel:
            channel.confirm_delivery()
            while not ended.wait(0.005):
                channel.basic_publish("", "in", b"%d" % next(numbers), pika.BasicProperties(delivery_mode=2))

    with ThreadPoolExecutor() as pool:
        publisher = pool.submit(publish)
        try:
            done = target.convert("out", "--yes")
        finally:
            ended.set()
    publisher.result()
    assert "the local shovel pump" in succeeded(done)
    assert "trying again" not in succeeded(done) + succeeded(source.convert("in", "--yes"))

    last, arrived = next(numbers), set()
    with source.channel() as channel:
        channel.basic_publish("", "in", b"%d" % last)
    with target.channel() as channel:
        deliveries = channel.consume("out", auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
        while last not in arrived:
            body = next(deliveries)[2]
            assert body is not None, "the shovel does not run again"
            arrived.add(int(body))
    assert arrived == set(range(last + 1))
    assert (source.types(), target.types()) == ({"in": "quorum"}, {"out": "quorum"})


def test_a_shovel_that_would_not_restart_is_refused(two_shops):
    source, target = two_shops
    shovel(source, "in", target, **{"reconnect-delay": 0})

    assert "would be stopped for good" in source.convert("in", "--yes").stdout
    assert source.types() == {"in": "classic"}


@pytest.mark.parametrize("kind", [CLASSIC, QUORUM])
def test_a_consumer_that_cannot_be_stopped_is_refused(member, shop, kind):
    shop.fill("orders", 0, kind)
    member.evaluate(f"""
        {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{shop.vhost}">>, queue, <<"orders">>)), Test = self(),
        spawn(fun() -> Test ! rabbit_queue_type:consume(Q, #{{no_ack => false, channel_pid => self(), args => [],
            limiter_pid => none, limiter_active => false, consumer_tag => <<"plugin">>, mode => {{simple_prefetch, 1}},
            prefetch_count => 1, exclusive_consume => false, ok_msg => undefined, acting_user => <<"plugin">>}},
            rabbit_queue_type:init()), timer:sleep(60000) end),
        receive {{ok, _}} -> ok end""")

    with shop.channel() as channel:
        done = shop.convert("orders", "--set", "x-max-length=9", "--yes", "--json")
        channel.queue_declare("orders", passive=True)

    [refusal] = json.loads(done.stdout)["plan"]["refusals"]
    assert (refusal["queue"], refusal["kind"]) == ("orders", "link")


# Other protocols


def test_every_protocol_is_closed_in_order(member, shop):
    shop.fill("orders", 0)
    login, ports = (shop.vhost, USER, USER), member.ports
    address = "/amq/queue/orders" if is_older(member.version, "4.0") else "/queues/orders"
    amqp = other_protocols.amqp10(member.node.amqp_port, *login, address)
    stomp = other_protocols.stomp(ports["stomp"], *login, "orders")
    web_stomp = other_protocols.stomp(ports["web_stomp"], *login, "orders", "v12.stomp")
    mqtt = other_protocols.mqtt(ports["mqtt"], *login)
    web_mqtt = other_protocols.mqtt(ports["web_mqtt"], *login, "mqtt")
    before = len(member.cluster.log(1, 10**6))

    succeeded(shop.convert("orders", "--yes"))

    if is_older(member.version, "4.0"):  # its plugin has a connection inside the broker for each session
        assert other_protocols.AMQP_END in amqp.last_words(other_protocols.AMQP_END)
    else:
        assert b"being converted" in amqp.last_words(other_protocols.AMQP_CLOSE)
    assert (b"being converted" in stomp.last_words()) == is_older(member.version, "4.4")  # 4.4 only hangs up
    for peer in (web_stomp, web_mqtt):
        assert re.search(other_protocols.NORMAL_CLOSURE, peer.last_words(), re.DOTALL)
    assert mqtt.last_words().endswith(b"\0\1\1")  # MQTT 3.1.1 has no word for it, so that is the subscription's answer
    assert not [line for line in member.cluster.log(1, 10**6)[before:] if "crasher" in line or "Generic server" in line]


@contextmanager
def fenced(shop):
    """Afterwards the broker's settings have to be as they were."""
    member = shop.member
    hooks = "{application:get_env(rabbit, auth_backends), logger:get_primary_config(), logger:get_module_level()}"
    before = member.evaluate(hooks)
    member.steps("").is_mandated()  # loads the modules
    member.evaluate(f'rmqcluster_fence:raise_gate(#{{vhost => <<"{shop.vhost}">>, wave => []}})')
    try:
        yield
    finally:
        member.evaluate("rmqcluster_fence:lift()")
    wait_until(lambda: member.evaluate(hooks) == before, PATIENCE_SECONDS, "the hooks are removed")


PRINT_FENCE_AND_LOADING = """
from rmqcluster.broker.node import broker_code
print(broker_code.MODULES.renamed("rmqcluster_fence"), broker_code.call("rmqcluster_conversion", "survey", 0, 0))
"""


def test_the_fence_of_the_previous_release_is_taken_over(member, shop, tmp_path):
    """Its gate keeps running its own code, and suspends a queue that dead-letters for this release's steps."""
    shop.fill("orders", 20)
    shop.fill(
        "late", 1, {"x-message-ttl": 600_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders"}
    )
    release = releases.unpack(releases.PREVIOUS, tmp_path)
    its_fence, loading = releases.python(release, os.environ, "-c", PRINT_FENCE_AND_LOADING).split(maxsplit=1)
    member.evaluate(loading.strip().removesuffix("."))
    member.evaluate(f"""'{its_fence}':raise_gate(#{{vhost => <<"{shop.vhost}">>, wave => []}})""")
    gate = member.evaluate("whereis(rmqcluster_gate)")
    member.steps("").is_mandated()  # loads this release's modules
    late = f'amqqueue:get_pid(hd(rmqcluster_queues:lookup(rabbit_misc:r(<<"{shop.vhost}">>, queue, <<"late">>))))'

    parked_in = member.evaluate(f"rmqcluster_fence:hold([{late}]), process_info({late}, current_function)")
    assert parked_in == f"{{current_function,{{{its_fence},parked,2}}}}"
    assert member.evaluate("rmqcluster_fence:hold([]), whereis(rmqcluster_gate)") == gate
    succeeded(shop.convert("orders", "--yes"))
    assert member.evaluate("whereis(rmqcluster_gate)") == "undefined"
    assert (shop.types()["orders"], shop.take("orders")) == ("quorum", list(range(20)))


def await_waiting_logins(member, count):
    waiting = """length([Pid || Pid <- processes(),
        {current_function, {rmqcluster_logins, wait_at, _}} <- [process_info(Pid, current_function)]])"""
    wait_until(lambda: member.evaluate(waiting) == str(count), PATIENCE_SECONDS, "the logins wait at the gate")


@pytest.mark.release
@pytest.mark.proves("C4")
def test_mqtt_logins_wait_for_the_fence_of_their_vhost(member, shop):
    def login(vhost, client, password=USER):
        return other_protocols.mqtt_login(member.ports["mqtt"], vhost, USER, password, client=client)

    def web_login():
        return other_protocols.mqtt_login(member.ports["web_mqtt"], shop.vhost, USER, USER, "mqtt")

    elsewhere = Shop(member)
    with fenced(shop):
        browser = web_login()
        patient = login(shop.vhost, "patient")
        hasty = login(shop.vhost, "hasty")
        mistaken = login(shop.vhost, "mistaken", "wrong")
        await_waiting_logins(member, 4)
        hasty.send(MQTT_PUBLISH)
        assert MQTT_ACCEPTED in login(elsewhere.vhost, "bystander").last_words(MQTT_ACCEPTED)

    assert MQTT_ACCEPTED in patient.last_words(MQTT_ACCEPTED)
    assert MQTT_BAD_LOGIN in mistaken.last_words(MQTT_BAD_LOGIN)
    assert hasty.last_words(MQTT_ACCEPTED) == b""
    assert browser.last_words(MQTT_ACCEPTED) == b""
    assert MQTT_ACCEPTED in web_login().last_words(MQTT_ACCEPTED)


@pytest.mark.proves("C4")
def test_stomp_logins_wait_for_the_fence_of_their_vhost(member, shop):
    if is_older(member.version, "4.4"):
        pytest.skip("STOMP waits when it opens its channel")
    ports, elsewhere = member.ports, Shop(member)
    with fenced(shop):
        patient = other_protocols.stomp_login(ports["stomp"], shop.vhost, USER, USER)
        browser = other_protocols.stomp_login(ports["web_stomp"], shop.vhost, USER, USER, "v12.stomp")
        await_waiting_logins(member, 2)
        bystander = other_protocols.stomp_login(ports["stomp"], elsewhere.vhost, USER, USER)
        assert b"CONNECTED" in bystander.last_words(b"CONNECTED")
        assert shop.types() == {}  # This login of the management API names the vhost too.

    assert all(b"CONNECTED" in peer.last_words(b"CONNECTED") for peer in (patient, browser))


@pytest.mark.parametrize("log_level", ["warning", "info"])
@pytest.mark.proves("C4")
def test_amqp10_logins_wait_for_the_fence_of_their_vhost(member, shop, log_level):
    if is_older(member.version, "4.1"):
        pytest.skip("its reader does not tell the vhost")
    member.evaluate(f"logger:set_primary_config(level, {log_level})")
    elsewhere = Shop(member)
    with fenced(shop):
        patient = other_protocols.amqp10_login(member.node.amqp_port, shop.vhost, USER, USER)
        await_waiting_logins(member, 1)
        bystander = other_protocols.amqp10_login(member.node.amqp_port, elsewhere.vhost, USER, USER)
        assert AMQP_OPEN in bystander.last_words(AMQP_OPEN)

    assert AMQP_OPEN in patient.last_words(AMQP_OPEN)


@pytest.mark.parametrize(
    ("version", "reader", "metadata", "waits"),
    [
        ("3.13.7", "rabbit_mqtt_reader", "#{}", True),
        ("3.13.7", "cowboy_tls", "#{}", True),
        ("3.13.7", "rabbit_reader", "#{}", False),
        ("4.0.9", "rabbit_reader", "#{connection => amqp10}", True),
        ("4.0.9", "rabbit_reader", "#{}", False),
        ("4.1.0", "rabbit_reader", "#{connection => any}", False),
        ("4.4.2", "rabbit_stomp_reader", "#{connection => any}", True),
        ("4.4.2", "cowboy_tls", "#{connection => any}", True),
        ("4.4.2", "cowboy_stream_h", "#{}", False),
    ],
)
def test_logins_that_tell_no_vhost_wait_for_any_fence(shop, version, reader, metadata, waits):
    """A process stands in for the reader of that release."""
    login = f"""{{_, Monitor}} = spawn_monitor(fun() ->
            put('$initial_call', {{{reader}, init, 1}}),
            logger:set_process_metadata({metadata}),
            rmqcluster_logins:hold_login("{version}", #{{}})
        end),
        receive {{'DOWN', Monitor, _, _, Reason}} -> Reason after 1000 -> waits end"""
    with fenced(shop):
        assert shop.member.evaluate(login) == ("waits" if waits else "normal")
    await_waiting_logins(shop.member, 0)


def test_a_vhost_without_mqtt_clients_here_is_listed_for_retained_messages(member, shop):
    """Only that tells a plan that a dead member may have some."""
    stores = Modules("rmqcluster_plugin_tables").run("map_get(retained, rmqcluster_plugin_tables:local())")
    rows = member.evaluate(f'[Rows || [<<"{shop.vhost}">>, Rows] <- {stores}]')

    assert rows == "[0]"


def test_a_withdrawn_mandate_outranks_the_copy_of_a_member_that_missed_the_withdrawal(member):
    member.steps("").is_mandated()  # loads the modules
    outcome = member.evaluate("""
        ClockAhead = os:system_time(microsecond) + 3600000000, Missed = {ClockAhead, #{takeovers => 0}},
        ok = rmqcluster_mandate:write_here(Missed), rmqcluster_mandate:withdraw(),
        element(2, lists:max([Missed, rmqcluster_mandate:read_here()]))""")

    assert (outcome, member.steps("").is_mandated()) == ("none", False)


def test_a_step_waits_for_the_local_copy_of_khepri(member):
    """Last, since it leaves Khepri enabled."""
    member.steps("").is_mandated()  # loads the modules
    outcome = member.evaluate("""
        ok = rabbit_feature_flags:enable(khepri_db), Test = self(), Store = rabbit_khepri:get_store_id(),
        sys:suspend(Store), spawn(fun() -> Test ! {caught_up, rmqcluster_tools:catch_up()} end),
        Early = receive {caught_up, _} -> early after 500 -> waits end, sys:resume(Store),
        {Early, receive {caught_up, _} -> ends after 10000 -> hangs end}""")

    assert outcome == "{waits,ends}"
