"""The mover and `rmqcluster messages` against a real broker."""

import json
import os
import subprocess
import sys
import threading
import tracemalloc
from collections import Counter
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pika
import pytest

from rmqcluster.base.process.streams import Piped
from rmqcluster.broker.http import api_path
from rmqcluster.client import Servers
from rmqcluster.client.dead_letters import QUEUE_HEADER
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused
from rmqcluster.operate import framing, vhost_access
from rmqcluster.operate.messages import files, stream_times
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.targets import requests
from rmqcluster.operate.transfer import forwarding, link, reading
from rmqcluster.operate.transfer.forwarding import ForwardedQueue, Forwarder
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.mover import Mover
from rmqcluster.operate.transfer.returning import return_exchange
from tests.operate.transfer.transfer_rig import ODD, QUORUM, essence, numbered
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until

pytestmark = pytest.mark.broker
MOVE_OVER_AMQP = [sys.executable, "-m", "rmqcluster", "messages", "move", "a", "b", "--return-exchange"]
TYPES = pytest.mark.parametrize("arguments", [None, QUORUM], ids=["classic", "quorum"])


@TYPES
def test_order_is_kept_and_a_limit_returns_nothing(place, arguments):
    place.queue("a", arguments, numbered(2300))
    place.queue("b", QUORUM)

    first = place.mover.move("a", "b", 1200)
    method, _, body = place.channel.basic_get("a", auto_ack=True)
    rest = place.mover.move("a", "b")

    assert (first.messages, first.is_empty, rest.messages, rest.is_empty) == (1200, False, 1099, True)
    assert (body, method.redelivered) == (b"1200", False)
    assert place.numbers("b") == [*range(1200), *range(1201, 2300)]
    assert place.mover.move("a", "b").is_empty
    with pytest.raises(OperationRefused, match="into itself"):
        place.mover.move("b", "b")


@TYPES
def test_a_copy_leaves_all_in_their_order(place, arguments, monkeypatch):
    """More than a quorum queue gives to prefetch 0, over several subscriptions."""
    monkeypatch.setattr(reading, "PREFETCH_MAX", 900)
    place.queue("a", arguments, numbered(2300))

    assert place.run("peek", "a", "--limit", "40", "--json")[1].count("\n") == 40
    assert place.run("export", "a", "out.jsonl") == (0, "copied 2,300 messages of a to out.jsonl\n")

    assert [int(json.loads(line)["body"]) for line in Path("out.jsonl").read_text().splitlines()[1:]] == [*range(2300)]
    assert place.numbers("a") == [*range(2300)]
    assert place.run("export", "a", "out.jsonl") == (
        1,
        "rmqcluster: out.jsonl exists; remove it, or give another name\n",
    )
    assert os.listdir() == ["out.jsonl"]


def test_a_move_ends_although_messages_keep_coming(place):
    place.queue("a", messages=numbered(5))
    place.queue("b")

    moved = place.mover.move("a", "b", progress=lambda _: place.channel.basic_publish("", "a", b"9"))

    assert not moved.is_empty
    assert place.count("b") == moved.messages >= 5


def test_only_one_large_body_is_in_memory(place):
    place.queue("a", messages=numbered(40, 2**20))
    place.queue("b")
    tracemalloc.start()
    try:
        moved = place.mover.move("a", "b")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert moved.bytes == 40 * 2**20
    assert peak < 6 * 2**20


@TYPES
def test_a_full_target_neither_loses_nor_duplicates(place, arguments):
    place.queue("a", arguments, numbered(300))
    place.queue("b", {"x-max-length": 100, "x-overflow": "reject-publish"})

    code, said = place.run("move", "a", "b")

    assert (code, "stopped after 100 messages: b is full" in said) == (1, True)
    place.await_count("a", 200)
    assert place.numbers("b") + place.numbers("a") == [*range(300)]


@pytest.mark.parametrize(("is_queue", "words"), [(True, "deleted meanwhile"), (False, "no exchange")])
def test_a_target_that_is_deleted_ends_it(place, is_queue, words):
    place.queue("a", messages=numbered(50))
    place.queue("b")
    place.queue("c")

    def delete(_):
        if not is_queue:
            place.channel.exchange_delete(return_exchange("b", ""))
        place.channel.queue_delete("b")

    with pytest.raises(TransferFailed, match=words) as caught:
        place.mover.move("a", "b", progress=delete)

    assert caught.value.code == "missing"
    place.await_count("a", 49)
    with pytest.raises(TransferFailed, match="no queue 'b'"):
        place.mover.move("a", "b")
    assert place.mover.move("a", "c").messages == 49
    assert place.leftovers() == []


def test_a_lost_connection_loses_nothing(place):
    place.queue("a", QUORUM, numbered(1500))
    place.queue("b")

    def cut(messages):
        if messages == 1:
            place.mover._target._socket.shutdown(2)

    with pytest.raises(BrokerUnavailable, match="None is lost"):
        place.mover.move("a", "b", progress=cut)
    place.await_count("a", 1499)
    with Mover(place.servers) as again:
        again.move("a", "b")

    assert place.numbers("b") == [*range(1500)]


@pytest.mark.slow
def test_an_alarm_ends_it(place, monkeypatch):
    monkeypatch.setattr(link, "ALARM_SECONDS", 0.5)
    place.queue("a", messages=numbered(50))
    place.queue("b")
    place.cluster.ctl(1, "eval", "rabbit_alarm:set_alarm({{resource_limit, disk, node()}, []}).")
    try:
        with Mover(place.servers) as mover, pytest.raises(TransferFailed, match="alarm") as caught:
            mover.move("a", "b")
    finally:
        place.cluster.ctl(1, "eval", "rabbit_alarm:clear_alarm({resource_limit, disk, node()}).")

    assert caught.value.code == "alarm"
    assert set(place.numbers("a") + place.numbers("b")) == {*range(50)}


def test_limits_that_would_drop_a_message_are_refused(place):
    place.queue("a", QUORUM, numbered(5))
    place.queue("short", {"x-max-length": 3})
    place.policy({"delivery-limit": 0}, "^a$")

    for words in (("peek", "a"), ("export", "a", "out", "--force"), ("move", "a", "short", "--limit", "1")):
        code, said = place.run(*words)
        assert (code, "a drops a message after 0 returns" in said) == (1, True)
    assert place.run("move", "a", "short", "--limit", "2", "--force")[0] == 0
    place.queue("b", messages=numbered(2))
    assert "short has a length limit" in place.run("move", "b", "short")[1]
    assert place.run("move", "b", "short", "--limit", "1")[0] == 0

    assert (place.numbers("a"), place.numbers("short"), os.listdir()) == ([2, 3, 4], [0, 1, 0], [])


@TYPES
def test_dead_letters_go_back_to_their_own_queue(place, arguments):
    place.queue("dead", arguments)
    dying = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    for name in ("a", "b", "gone"):
        place.queue(name, dying)
        place.channel.queue_bind(name, "amq.topic", "#")
    place.channel.basic_publish("", "dead", b"7")
    for number in range(30):
        place.channel.basic_publish("amq.topic", "first.key", b"%d" % number, pika.BasicProperties(expiration="0"))
    place.channel.basic_publish("", "dead", b"30", pika.BasicProperties(headers={QUEUE_HEADER: "b"}))
    place.await_count("dead", 92)
    place.channel.queue_delete("gone")

    assert place.result("move", "dead", "a", "--back") == (0, "moved 30 messages of dead: 30 to a; 62 left\n")
    place.await_count("dead", 62)
    code, said = place.run("move", "dead", "--back")

    assert (code, "31 to b; 31 left" in said) == (1, True)
    place.await_count("dead", 31)
    assert [(m.routing_key, int(m.body)) for m in place.as_delivered("a")] == [(b"first.key", n) for n in range(30)]
    assert sorted(place.numbers("b")) == [*range(31)]


@pytest.mark.ci
@pytest.mark.parametrize(
    "arguments", [None, QUORUM, QUORUM | {"x-single-active-consumer": True}], ids=["classic", "quorum", "single"]
)
def test_dead_letters_that_stay_keep_their_order_and_count_towards_the_limit(place, arguments, monkeypatch):
    monkeypatch.setattr(reading, "BATCH", 10)
    place.queue("dead", arguments)
    place.queue("a")
    for number in range(60):
        headers = {QUEUE_HEADER: "a"} if number % 2 else None
        place.channel.basic_publish("", "dead", b"%d" % number, pika.BasicProperties(headers=headers))

    moved = place.mover.send_back("dead", lambda *_: True, 46)

    assert (moved.messages, moved.kept) == (23, 23)
    place.await_count("dead", 37)
    assert place.numbers("a") == [*range(1, 46, 2)]
    assert place.numbers("dead") == [*range(0, 46, 2), *range(46, 60)]


@pytest.mark.ci
def test_a_source_queue_that_is_down_is_a_trouble_and_holds_back_its_delay_queue(place, monkeypatch):
    """Unlike one that was deleted."""
    monkeypatch.setattr(forwarding, "IDLE_SECONDS", 0.0)
    place.add_vhost("new")
    with closing(place.connect("new")) as connection:
        for name in ("down.delay", "deleted.delay"):
            connection.channel().queue_declare(name, durable=True)
            place.queue(name, messages=numbered(3))
    place.queue("down")
    stop = f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{place.vhost}">>, queue, <<"down">>)), '
    place.cluster.ctl(1, "eval", stop + "sys:terminate(amqqueue:get_pid(Q), shutdown).")
    routes = {f"{name}.delay": ForwardedQueue(feeds=[name]) for name in ("down", "deleted")}
    routes |= dict.fromkeys(("down", "deleted"), ForwardedQueue())

    with Forwarder(place.servers, Servers([replace(place.servers.listed[0], vhost="new")]), Counter()) as forwarder:
        for _ in routes:
            forwarder.step(routes)
        assert (forwarder.forwarded, list(forwarder.troubles)) == ({"deleted.delay": 3}, ["down"])

        del routes["down"]
        wait_until(
            lambda: not forwarder.step(routes) and forwarder.forwarded["down.delay"] == 3,
            PATIENCE_SECONDS,
            "forwarding",
        )
    place.admin.send("DELETE", api_path("vhosts", "new"))


def test_a_stream_is_read_to_its_end_and_cannot_be_moved(place):
    place.queue("s", {"x-queue-type": "stream"}, numbered(2300))
    place.queue("b")

    assert place.run("peek", "s", "--limit", "2")[1].count("body: ") == 2
    assert place.run("export", "s", "out.jsonl") == (0, "copied 2,300 messages of s to out.jsonl\n")
    assert "is a stream" in place.run("move", "s", "b")[1]


@pytest.mark.slow
def test_a_period_of_a_stream_is_exported_with_its_times_and_can_be_replayed(place, monkeypatch):
    monkeypatch.setattr(stream_times, "CHUNKS_AT_ONCE", 7)
    place.queue("s", {"x-queue-type": "stream"}, numbered(300))
    place.queue("b")
    borders = []
    for body in b"bad", b"fixed":
        borders.append(border := datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=2))
        while datetime.now(UTC) < border:
            place.connection.sleep(0.05)
        for _ in range(20):
            place.channel.basic_publish("", "s", body)
    since, until = (border.isoformat() for border in borders)

    assert place.result("export", "s", "bad.jsonl", "--since", since, "--until", until)[0] == 0
    entries = [json.loads(line) for line in Path("bad.jsonl").read_text().splitlines()[1:]]
    assert [(entry["body"], since <= entry["time"] < until) for entry in entries] == [("bad", True)] * 20
    assert place.result("import", "b", "bad.jsonl") == (0, "published 20 messages to b\n")
    shown = place.result("peek", "s", "--since", until, "--limit", "99")[1]
    assert (shown.count("  time: "), shown.count("body: fixed")) == (20, 20)
    assert place.result("peek", "s", "--until", since, "--limit", "999")[1].count("  time: ") == 300
    for empty in ("--since", "2999-01-01"), ("--until", "2001-01-01"):
        assert place.result("peek", "s", *empty) == (0, "no message waits in s\n")
    assert "is no stream" in place.result("peek", "b", "--since", "5m")[1]
    assert "has to be the earlier one" in place.result("peek", "s", "--since", until, "--until", since)[1]


@pytest.mark.slow
def test_the_export_of_a_stream_ends_although_it_grows(place):
    place.queue("s", {"x-queue-type": "stream"}, numbered(100))
    stop = threading.Event()

    def publish():
        while not stop.is_set():
            place.channel.basic_publish("", "s", b"9")

    (thread := threading.Thread(target=publish)).start()
    try:
        bodies = [int(message.body) for message in place.mover.browse("s", is_stream=True)]
    finally:
        stop.set()
        thread.join()

    assert bodies[:100] == [*range(100)]


def test_queues_that_a_subscription_would_delete_or_that_refuse_get(place):
    place.queue("auto", messages=numbered(20), auto_delete=True)
    place.queue("single", QUORUM | {"x-single-active-consumer": True})
    place.queue("b")

    assert place.run("peek", "auto")[0] == 0
    place.await_count("auto", 20)
    assert place.run("move", "auto", "single", "--limit", "15")[0] == 0
    assert place.run("peek", "single")[1].count("body: ") == 10
    assert place.run("move", "single", "b")[0] == 0

    assert (place.numbers("b"), place.count("auto")) == ([*range(15)], 5)


def test_between_virtual_hosts(place):
    place.add_vhost("other")
    place.queue("twin", messages=numbered(3))
    with closing(place.connect("other")) as connection:
        channel = connection.channel()
        channel.queue_declare("twin", durable=True)

        assert place.run("peek", "twin")[0] == place.run("peek", "none")[0] == 64
        assert "into itself" in place.run("move", "twin", "twin", "--vhost", "other")[1]
        assert place.run("move", "twin", "twin", "--vhost", place.vhost, "--to-vhost", "other")[0] == 0
        assert channel.queue_declare("twin", passive=True).method.message_count == 3
    place.admin.send("DELETE", api_path("vhosts", "other"))


def test_a_bad_line_publishes_nothing(place):
    place.queue("a", messages=numbered(3))
    place.run("export", "a", "out.jsonl", "--remove")
    whole = Path("out.jsonl").read_text()
    Path("cut.jsonl").write_text(whole[:-5])

    code, said = place.run("import", "a", "cut.jsonl")

    assert (code, "cut.jsonl, line 4" in said, place.count("a")) == (1, True, 0)
    assert place.run("import", "a", "out.jsonl", "--skip", "1")[0] == 0
    assert place.numbers("a") == [1, 2]


@pytest.mark.ci
def test_a_killed_move_continues_and_its_leftovers_go(place, monkeypatch):
    place.queue("a", messages=numbered(8000))
    place.queue("b")
    with subprocess.Popen(MOVE_OVER_AMQP) as command:
        while place.count("b") < 2 and command.poll() is None:
            pass
        command.kill()
    left = place.leftovers()
    assert len(left) == 1
    wait_until(
        lambda: not place.admin.get(api_path("connections", "username", left[0])),
        PATIENCE_SECONDS,
        "its connections end",
    )
    monkeypatch.setattr(vhost_access, "CONNECT_SECONDS", 0)

    assert place.run("move", "a", "b")[0] == 0

    arrived = place.numbers("b")
    assert list(dict.fromkeys(arrived)) == [*range(8000)]
    assert len(arrived) <= 8000 + reading.BATCH
    assert place.leftovers() == []


@pytest.mark.slow
def test_an_interrupted_move_duplicates_nothing(place):
    place.queue("a", messages=numbered(8000))
    place.queue("b")
    with child_process(MOVE_OVER_AMQP) as command:
        while place.count("b") < 2 and command.poll() is None:
            pass

    assert command.returncode == 1
    assert place.numbers("b") + place.numbers("a") == [*range(8000)]
    assert place.leftovers() == []


@pytest.mark.ci
def test_through_a_pipe_as_on_swarm(place, monkeypatch):
    """Nothing leaves the queue that is not on this side's disk."""
    program = Piped("it", [sys.executable, "-m", requests.__name__], dict(os.environ))

    def ask(request, operator):
        return framing.checked(framing.exchange(program, requests.envelope(request), operator))

    place.queue("a", messages=[*numbered(1500), *ODD])
    sync, syncs = files.LocalOperator.sync, iter([True, True])

    def fill_the_disk(operator):
        if not next(syncs, False):
            raise OSError(28, "No space left on device")
        sync(operator)

    with monkeypatch.context() as patch, pytest.raises(CommandFailed, match="No space left"):  # noqa: PT012
        patch.setattr(files.LocalOperator, "sync", fill_the_disk)
        files.export(ask, MessageRequest("export", "a", remove=True), Path("first"), print)
    place.await_count("a", 502)
    files.export(ask, MessageRequest("export", "a", remove=True), Path("second"), print)
    Path("both").write_bytes(Path("first").read_bytes() + Path("second").read_bytes())

    place.queue("b")
    notes = []
    assert files.import_file(ask, MessageRequest("import", "b"), Path("both"), print, notes.append)["messages"] == 1503
    assert [return_exchange("b", "") in note for note in notes] == [True]
    assert essence(place.as_delivered("b")) == essence([*numbered(1500), *ODD])
    with pytest.raises(CommandFailed, match="no queue none") as caught:
        ask(MessageRequest("export", "none"), files.LocalOperator(print))
    assert caught.value.exit_code == 64
