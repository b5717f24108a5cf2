"""Whatever was saved restores, on three real brokers: awkward messages, full and expiring queues, streams, shovels."""

import itertools
import socket
import struct
from contextlib import closing

import pika
import pytest

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.storing.files.archive import Archive
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.http import api_path
from rmqcluster.cli.main import run as run_command
from rmqcluster.deploy.demo import setups
from rmqcluster.errors import CommandFailed
from tests.operate.transfer.transfer_rig import QUORUM, Place, numbered
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.mqtt_client import CLEAN, CONNACK, CONNECT, PACKET_ID, PUBACK, PUBLISH_QOS_1, receive, send, text

pytestmark = pytest.mark.slow
PLUGINS = "[rabbitmq_management,rabbitmq_mqtt,rabbitmq_shovel,rabbitmq_federation].\n"
STREAM = {"x-queue-type": "stream"}
DAY_MS = 86_400_000
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster(needs_broker):
    with closing(Cluster(3)) as made:
        (made.demo.directory / setups.PLUGINS).write_text(PLUGINS)
        made.form()
        yield made


class Shop(Place):
    def command(self, *words, code=0):
        self._capsys.readouterr()
        exit_code = run_command(words)
        output = self._capsys.readouterr()
        assert exit_code == code, output.out + output.err
        return output.out + output.err

    @property
    def uri(self):
        return f"amqp://tester:tester@{HOST}:{self.cluster.demo.node(1).amqp_port}/{self.vhost}"

    def back_up(self):
        self.command("backup", "b.zip", "--messages", "--vhost", self.vhost, "--only", "definitions")

    def lose(self):
        self.admin.send("DELETE", api_path("vhosts", self.vhost))

    def restore(self, *more, code=0):
        output = self.command("restore", "b.zip", "--yes", *more, code=code)
        self.reconnect()
        return output

    def evaluate(self, expression, queue):
        """`Q` is the queue."""
        session = Session()
        lookup = f"{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r({as_json(self.vhost)}, queue, {as_json(queue)}))"
        call = json_answer(f"begin {lookup}, {expression} end")
        return evaluator(session, members_cookie(session))(session.settings.node, call, PATIENCE_SECONDS)

    def names(self):
        return {row["name"] for row in self.admin.rows(api_path("queues", self.vhost) + "?disable_stats=true")}

    def hold(self, queue, count):
        """Takes so many messages, and acknowledges none."""
        channel = self.connection.channel()
        channel.basic_qos(prefetch_count=count)
        channel.basic_consume(queue, lambda *_: None)

    def events(self, stream, start, count):
        """Returns the offsets and numbers that a consumer gets."""
        with closing(self.connection.channel()) as channel:
            channel.basic_qos(prefetch_count=10_000)
            deliveries = channel.consume(
                stream, arguments={"x-stream-offset": start}, inactivity_timeout=PATIENCE_SECONDS
            )
            taken = itertools.islice(deliveries, count)
            return [(properties.headers["x-stream-offset"], int(body)) for _, properties, body in taken]


@pytest.fixture
def shop(cluster, tmp_path, monkeypatch, capsys):
    made = Shop(cluster, f"shop{next(NUMBERS)}", monkeypatch, capsys)
    if made.is_older("4.2"):
        pytest.skip("messages are saved only from 4.2 on")
    monkeypatch.chdir(tmp_path)
    yield made
    made.close()


def once_past(patch, count, action):
    """Runs `action` once, when more than so many messages are restored."""
    actions = [action]

    def progress(_, messages):
        while messages > count and actions:
            actions.pop()()

    patch.setattr(BatchOperator, "progress", progress)


def interrupt(shop, monkeypatch, count):
    def fail():
        raise CommandFailed("the power has failed")

    with monkeypatch.context() as patch:
        once_past(patch, count, fail)
        shop.restore(code=1)


def publish_with_mqtt_5(shop, messages):
    port = shop.cluster.demo.node(1).plugin_ports["mqtt.listeners.tcp"]
    with socket.create_connection((HOST, port), PATIENCE_SECONDS) as connection, connection.makefile("rwb") as stream:
        header = text("MQTT") + bytes([5, 0xC0 | CLEAN, 0, 0, 0])
        send(stream, CONNECT, header + text("sensor") + text(f"{shop.vhost}:tester") + text("tester"))
        assert receive(stream)[0] == CONNACK
        for number, (topic, properties) in enumerate(messages):
            packet = text(topic) + PACKET_ID + bytes([len(properties)]) + properties + b"%d" % number
            stream.write(bytes([PUBLISH_QOS_1, len(packet) % 128 + 128, len(packet) // 128]) + packet)
            stream.flush()
            assert receive(stream)[0] == PUBACK


PEEK = """{{ok, {{_, Message}}}} = ra:aux_command(amqqueue:get_pid(Q), {{peek, {}}}),
    [hd(mc:routing_keys(Message)), mc:ttl(Message)]"""


def test_mqtt_messages_that_no_amqp_publisher_could_send_come_back(shop):
    shop.queue("session", QUORUM)
    shop.channel.queue_bind("session", "amq.topic", "#")
    longest_expiry = b"\2" + struct.pack("!I", 2**32 - 1)
    copies = b"\x26" + text("CC") + text("anna") + b"\x26" + text("BCC") + text("ben")
    publish_with_mqtt_5(shop, [("a", b""), ("a", longest_expiry), ("a", copies), ("k" * 300, b"")])
    longest = shop.evaluate(PEEK.format(2), "session")
    assert longest in (["a", (2**32 - 1) * 1000], ["a", 3650 * 86_400_000])  # newer brokers cut it to ten years
    shop.back_up()
    shop.lose()

    shop.restore()

    assert shop.evaluate(PEEK.format(2), "session") == longest
    assert shop.evaluate(PEEK.format(4), "session")[0] == "k" * 300
    deliveries = [shop.channel.basic_get("session", auto_ack=True) for _ in range(3)]
    assert [body for _, _, body in deliveries] == [b"0", b"1", b"2"]
    assert deliveries[2][1].headers == {"CC": "anna", "BCC": "ben"}


def test_a_full_queue_that_rejects_publishes_takes_back_what_its_consumers_held(shop):
    shop.queue("full", QUORUM | {"x-max-length": 2000, "x-overflow": "reject-publish"})
    shop.hold("full", 2000)
    shop.mover.put("full", numbered(4000))
    shop.queue("later", QUORUM, numbered(50))
    shop.back_up()
    shop.lose()

    shop.restore()

    with pytest.raises(pika.exceptions.NackError):
        shop.channel.basic_publish("", "full", b"9")
    assert shop.numbers("full") == list(range(4000))
    assert shop.count("later") == 50


def test_a_queue_that_fails_starves_no_other_and_continues_later(shop):
    shop.queue("a", QUORUM, numbered(3000))
    shop.queue("b", QUORUM, numbered(50))
    shop.back_up()
    shop.channel.queue_delete("a")
    shop.channel.queue_purge("b")
    shop.queue("a", {"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"})

    assert f"{shop.vhost} a (it is full" in shop.restore(code=1)

    assert shop.count("b") == 50
    shop.channel.queue_delete("a")
    shop.restore()
    assert (shop.numbers("a"), shop.count("b")) == (list(range(3000)), 50)


@pytest.mark.parametrize("loss", ["vhost", "purge", "none"])
def test_an_interrupted_restore_brings_back_what_was_lost_before_it_is_run_again(shop, monkeypatch, loss):
    shop.queue("a", QUORUM, numbered(1500))
    shop.queue("b", QUORUM, numbered(6000))
    shop.back_up()
    shop.lose()
    interrupt(shop, monkeypatch, 2500)
    assert shop.admin.get("/api/global-parameters/rmqcluster_restoring")["value"]
    if loss == "vhost":
        shop.lose()
    elif loss == "purge":
        shop.channel.queue_purge("a")

    shop.restore()

    assert (shop.numbers("a"), shop.numbers("b")) == (list(range(1500)), list(range(6000)))
    assert shop.evaluate("maps:is_key(rmqcluster_restore, amqqueue:get_options(Q))", "a") is False


def test_a_restore_continues_after_all_members_have_died_just_after_it_declared_a_queue(shop, monkeypatch):
    members = (1, 2, 3)
    shop.queue("young", QUORUM, numbered(6000))
    shop.back_up()
    shop.channel.queue_delete("young")

    def cut_the_power():
        for number in members:
            shop.cluster.kill(number)
        raise CommandFailed("the power has failed")

    with monkeypatch.context() as patch:
        once_past(patch, 0, cut_the_power)
        shop.command("restore", "b.zip", "--yes", code=1)
    for number in members:
        shop.cluster.start(number)
    shop.cluster.await_members()
    shop.command("wait", "--whole")

    shop.restore()

    assert set(shop.numbers("young")) == set(range(6000))


CONFIG = """#{machine_state := Machine} = element(3, element(2, sys:get_state(amqqueue:get_pid(Q)))),
    list_to_binary(io_lib:format("~0p", [element(2, Machine)]))"""


def test_nothing_expires_before_the_applications_start_except_in_a_delay_queue(shop):
    shop.policy({"expires": 4000}, "^by.policy")
    queues = {
        "ttl": QUORUM | {"x-message-ttl": 1000},
        "parking": QUORUM | {"x-message-ttl": 1000, "x-dead-letter-exchange": "amq.fanout"},
        "unused": QUORUM | {"x-expires": 4000},
        "by.policy": QUORUM,
        "own.ttl": QUORUM,
    }
    for name, arguments in queues.items():
        shop.queue(name, arguments)
        shop.hold(name, 50)
        for number in range(50):
            properties = pika.BasicProperties(expiration="1000" if name == "own.ttl" else None)
            shop.channel.basic_publish("", name, b"%d" % number, properties)
    shop.queue("due", QUORUM)
    shop.queue("delay", QUORUM | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "due"}, numbered(5))
    shop.back_up()
    config = shop.evaluate(CONFIG, "parking")
    shop.lose()
    shop.add_vhost(shop.vhost)
    delay = {"pattern": "^delay$", "definition": {"message-ttl": 1000}}
    shop.admin.send("PUT", api_path("policies", shop.vhost, "delay"), delay)

    shop.restore()

    shop.queue("control", QUORUM | {"x-expires": 8000})
    wait_until(lambda: "control" not in shop.names(), PATIENCE_SECONDS, "a queue that was not restored expires")
    assert shop.channel.basic_get("own.ttl")[1].expiration == "1000"
    assert {name: shop.count(name) for name in queues} == dict.fromkeys(queues, 50) | {"own.ttl": 49}
    assert shop.evaluate(CONFIG, "parking") == config
    assert shop.numbers("due") == list(range(5))
    assert shop.numbers("ttl") == list(range(50))
    shop.channel.basic_publish("", "ttl", b"0")
    shop.await_count("ttl", 0)


WRITER = "{ok, Writer} = rabbit_stream_coordinator:writer_pid(map_get(name, amqqueue:get_type_state(Q)))"
STORED = WRITER + ", map_get(offsets, osiris:read_tracking(Writer))"
# The offset and time of each chunk with entries, from this member's replica.
CHUNKS = """{ok, Member} = rabbit_stream_coordinator:local_pid(map_get(name, amqqueue:get_type_state(Q))),
    {ok, Log} = osiris:init_reader(Member, first, {test, []}),
    Read = fun Again(Rest) -> case osiris_log:read_header(Rest) of
        {ok, #{chunk_id := Offset, timestamp := Time} = Header, Next} ->
            [[Offset, Time] || map_get(type, Header) =:= 0] ++ Again(Next);
        _ -> [] end end,
    Read(Log)"""
HAS_REPLICA = """case rabbit_stream_coordinator:local_pid(map_get(name, amqqueue:get_type_state(Q))) of
    {ok, Member} -> is_process_alive(Member); _ -> false end"""
KILL_LEADER = """{ok, _, {Name, Node}} = ra:members(amqqueue:get_pid(Q)),
    exit(erpc:call(Node, erlang, whereis, [Name]), kill)"""
MOVE_LEADER = """Other = hd(lists:delete(node(amqqueue:get_pid(Q)), [node() | nodes()])),
    {ok, _} = rabbit_stream_coordinator:restart_stream(Q, #{preferred_leader_node => Other}), true"""


def store_offset(shop, stream, consumer, offset):
    shop.evaluate(f'{WRITER}, osiris:write_tracking(Writer, <<"{consumer}">>, {{offset, {offset}}})', stream)


def test_a_stream_keeps_its_offsets_and_times_and_those_that_consumers_have_stored(shop):
    shop.policy({"max-length-bytes": 30_000})
    shop.queue("events", STREAM | {"x-stream-max-segment-size-bytes": 10_000})
    for number in range(700):
        shop.channel.basic_publish("", "events", b"%d" % number)
    wait_until(lambda: shop.events("events", "first", 1)[0][0] > 0, PATIENCE_SECONDS, "retention removes entries")
    shop.admin.send("DELETE", api_path("policies", shop.vhost, "p"))
    store_offset(shop, "events", "reader", 690)
    shop.mover.put("events", itertools.islice(numbered(3000), 700, None))
    shop.back_up()
    first = shop.events("events", "first", 1)[0][1]
    events = shop.events("events", "first", 3000 - first)
    times = dict(shop.evaluate(CHUNKS, "events"))
    assert times
    shop.lose()

    assert "higher by" not in shop.restore()

    for _ in range(2):
        wait_until(lambda: shop.evaluate(HAS_REPLICA, "events"), PATIENCE_SECONDS, "the local replica runs")
        assert shop.events("events", "first", len(events)) == events
        assert shop.events("events", 691, 1) == [next(event for event in events if event[0] >= 691)]
        assert shop.evaluate(STORED, "events") == {"reader": 690}
        assert dict(shop.evaluate(CHUNKS, "events")).items() >= times.items()
        shop.evaluate(MOVE_LEADER, "events")
        shop.reconnect()
    shop.channel.basic_publish("", "events", b"3000")
    assert shop.events("events", events[-1][0] + 1, 1)[0][1] == 3000


def aged(records, offsets, milliseconds):
    """Returns the records as those of a stream that has had so many more entries, so much earlier."""
    changed = bytearray(records)
    start = 0
    while start < len(changed):
        form, size = struct.unpack_from(">BI", changed, start)
        if form == 5:
            offset, time = struct.unpack_from(">Qq", changed, start + 5)
            struct.pack_into(">Qq", changed, start + 5, offset + offsets, time - milliseconds)
        start += 5 + size
    return bytes(changed)


def test_an_old_stream_keeps_huge_offsets_and_its_maximum_age_removes_nothing_at_once(shop, monkeypatch):
    shop.queue("events", STREAM | {"x-max-age": "1D", "x-stream-max-segment-size-bytes": 10_000}, numbered(3000))
    shop.back_up()
    events = [(offset + 2**33, number) for offset, number in shop.events("events", "first", 3000)]
    shop.lose()
    batches = Archive.batches

    def aged_batches(*arguments):
        return (batch._replace(records=aged(batch.records, 2**33, 2 * DAY_MS)) for batch in batches(*arguments))

    monkeypatch.setattr(Archive, "batches", aged_batches)

    shop.restore()

    assert shop.events("events", "first", 3000) == events
    age_ms = shop.evaluate("erlang:system_time(millisecond)", "events") - shop.evaluate(CHUNKS, "events")[0][1]
    assert DAY_MS // 2 < age_ms < DAY_MS


def test_a_stream_that_has_entries_gets_translated_offsets_and_keeps_its_own(shop):
    shop.queue("events", STREAM, numbered(100))
    store_offset(shop, "events", "reader", 40)
    store_offset(shop, "events", "early", 40)
    shop.back_up()
    shop.channel.queue_delete("events")
    shop.queue("events", STREAM, numbered(9))
    store_offset(shop, "events", "early", 3)

    assert "higher by 10." in shop.restore("--add")

    assert shop.evaluate(STORED, "events") == {"reader": 50, "early": 3}
    assert shop.events("events", 50, 2) == [(50, 40), (51, 41)]


@pytest.mark.parametrize("kind", ["quorum", "stream"])
def test_a_change_of_leader_during_the_restore_loses_and_repeats_nothing(shop, monkeypatch, kind):
    shop.queue("orders", {"x-queue-type": kind}, numbered(9000))
    shop.back_up()
    shop.lose()

    once_past(monkeypatch, 2000, lambda: shop.evaluate(KILL_LEADER if kind == "quorum" else MOVE_LEADER, "orders"))

    shop.restore()

    if kind == "quorum":
        assert shop.numbers("orders") == list(range(9000))
    else:
        assert shop.events("orders", "first", 9000) == [(number, number) for number in range(9000)]


def add_shovel(shop, source, target):
    uri = shop.uri
    value = {"src-uri": uri, "src-queue": source, "dest-uri": uri, "dest-queue": target}
    shop.admin.send("PUT", api_path("parameters", "shovel", shop.vhost, source), {"value": value})


SHOVELS = """Lists = [erpc:call(Node, rabbit_shovel_status, status, []) || Node <- [node() | nodes()]],
    [list_to_binary(io_lib:format("~0p", [element(3, Shovel)])) || Shovel <- lists:append(Lists)]"""


def await_shovel(shop, source):
    wait_until(lambda: "{running" in str(shop.evaluate(SHOVELS, source)), PATIENCE_SECONDS, "the shovel runs")


def test_a_shovel_neither_overtakes_the_backlog_nor_repeats_a_stream(shop, monkeypatch):
    shop.queue("events", STREAM)
    shop.queue("z.copies", QUORUM)
    add_shovel(shop, "events", "z.copies")
    await_shovel(shop, "events")
    shop.mover.put("events", numbered(300))
    shop.await_count("z.copies", 300)
    upstream = {"value": {"uri": shop.uri}}
    shop.admin.send("PUT", api_path("parameters", "federation-upstream", shop.vhost, "site"), upstream)
    shop.back_up()
    shop.lose()
    early = []

    def look():
        rows = shop.admin.rows("/api/parameters")
        early.append([row["component"] for row in rows if row["component"] in ("shovel", "federation-upstream")])

    once_past(monkeypatch, 0, look)

    shop.restore()

    assert early == [[]]
    await_shovel(shop, "events")
    shop.channel.basic_publish("", "events", b"300")
    wait_until(lambda: shop.count("z.copies") > 300, PATIENCE_SECONDS, "the shovel works again")
    assert shop.numbers("z.copies") == list(range(301))
    assert len(shop.admin.rows(api_path("parameters", "federation-upstream", shop.vhost))) == 1
