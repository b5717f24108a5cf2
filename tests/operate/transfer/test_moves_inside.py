"""What consumers receive after the mover inside the broker has moved their messages."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pika
import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.http import api_path
from rmqcluster.broker.node.remote import Remote
from rmqcluster.broker.version import find_scripts
from rmqcluster.cli.main import run
from rmqcluster.cluster.core.queues.room import ALLOW_UNKNOWN_DISK
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.conversion import facts as conversion_facts
from rmqcluster.operate.conversion import running
from rmqcluster.operate.conversion.planner import decide
from tests.operate.transfer.transfer_rig import QUORUM, numbered
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker
PERSISTENT = {"delivery_mode": 2}


@pytest.fixture(autouse=True)
def _needs_message_containers(member):
    if is_older(find_scripts(member.environment(1)).version, "3.13"):
        pytest.skip("the mover inside the broker needs RabbitMQ 3.13")


def convert(place, capsys, *words):
    code = run(["convert", "--vhost", place.vhost, "--yes", "--json", *words])
    said = capsys.readouterr()
    assert code == 0, said.out + said.err
    return {row["name"]: row["messages"] for row in json.loads(said.out)["converted"]}


def publish_by_three_ways(place, queue):
    place.channel.exchange_declare("shop", "topic", durable=True)
    place.channel.queue_bind(queue, "shop", "order.*")
    place.channel.queue_bind(queue, "amq.fanout")
    ways = [(b"", queue.encode()), (b"shop", b"order.new"), (b"amq.fanout", b"any")]
    for exchange, key in ways:
        place.channel.basic_publish(exchange, key, b"body", pika.BasicProperties(**PERSISTENT))
    return ways


def ways_of(messages):
    return [(message.exchange, message.routing_key) for message in messages]


def exchanges(place):
    return {row["name"] for row in place.admin.rows(api_path("exchanges", place.vhost) + "?disable_stats=true")}


def evaluate(place, expression):
    settings = load(os.environ, None, role="client")
    encoded = f"base64:encode(iolist_to_binary(rabbit_json:encode({expression})))."
    return Remote(settings, os.environ, []).evaluate(settings.node, settings.cookie, encoded, PATIENCE_SECONDS)


def plan_refusals(place):
    settings, expression = load(os.environ, None, role="client"), conversion_facts.expression([place.vhost])
    answer = Remote(settings, os.environ, []).evaluate(settings.node, settings.cookie, expression, PATIENCE_SECONDS)
    return [refusal.kind for refusal in decide(conversion_facts.parse(answer), all_in=[place.vhost]).refusals]


def reject_first(place, queue):
    method = wait_until(lambda: place.channel.basic_get(queue)[0], PATIENCE_SECONDS, f"a message in {queue}")
    place.channel.basic_reject(method.delivery_tag, requeue=False)


def test_a_conversion_keeps_exchanges_deaths_and_headers_larger_than_a_frame(place, capsys):
    place.queue("named")
    ways = publish_by_three_ways(place, "named")
    place.queue("loop", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "loop"})
    filler = "x" * (place.connection._impl.params.frame_max - 100)  # x-death takes it past the frame
    place.channel.basic_publish("", "loop", b"", pika.BasicProperties(headers={"filler": filler}, **PERSISTENT))
    for _ in range(2):
        reject_first(place, "loop")
    place.await_count("loop", 1)

    assert convert(place, capsys, "--all") == {"loop": 1, "named": 3}

    place.reconnect()
    assert ways_of(place.as_delivered("named")) == ways
    reject_first(place, "loop")
    place.await_count("loop", 1)
    headers = place.channel.basic_get("loop")[1].headers
    assert (headers["filler"], headers["x-death"][0]["count"]) == (filler, 3)


@pytest.mark.slow
def test_priorities_do_not_reorder_a_classic_queue_that_gets_other_arguments(place, capsys):
    place.queue("plain")
    for number in range(30):
        properties = pika.BasicProperties(priority=number % 10, expiration="600000", **PERSISTENT)
        place.channel.basic_publish("", "plain", b"%d" % number, properties)

    convert(place, capsys, "plain", "--set", "x-queue-type=classic", "--set", "x-max-length=100")

    place.reconnect()
    received = [place.channel.basic_get("plain", auto_ack=True) for _ in range(30)]
    assert [(int(body), got.priority, got.expiration) for _, got, body in received] == [
        (number, number % 10, "600000") for number in range(30)
    ]


@pytest.mark.parametrize("kind", [{}, QUORUM], ids=["classic", "quorum"])
def test_a_move_keeps_the_exchanges_and_adds_none(place, kind):
    place.queue("source", kind)
    place.queue("target", kind)
    ways = publish_by_three_ways(place, "source")
    before = exchanges(place)

    code, said = place.run("move", "source", "target")

    assert (code, ways_of(place.as_delivered("target")), exchanges(place)) == (0, ways, before), said
    assert "To have retries reach target instead" in said


@pytest.mark.parametrize("reason", ["asked", "wrong cookie"])
def test_a_move_over_amqp_gives_retries_a_way_to_the_target(place, monkeypatch, reason):
    place.queue("source")
    place.queue("target")
    publish_by_three_ways(place, "source")
    if reason == "wrong cookie":
        monkeypatch.setenv("RABBITMQ_ERLANG_COOKIE", "ANOTHERCOOKIEOFSUFFICIENTLENGTH")

    code, said = place.run("move", "source", "target", *["--return-exchange"] * (reason == "asked"))

    assert (code, "cannot be moved inside the broker" in said) == (0, reason == "wrong cookie"), said
    for exchange, key in ways_of(place.as_delivered("target")):
        place.channel.basic_publish(exchange, key, b"again", mandatory=True)
    assert (place.count("source"), place.count("target")) == (0, 3)


@pytest.mark.proves("H3", "H4")
@pytest.mark.release
def test_a_move_and_a_conversion_stop_before_the_disk_alarm(place):
    place.queue("source", messages=numbered(3))
    place.queue("target")
    # Other tests fill and free this disk, so the monitor is given a reading that stays.
    with disk_reading(place, "rabbit_disk_monitor:get_disk_free_limit() + (40 bsl 20)"):
        code, said = place.run("move", "source", "target")
        assert run(["convert", "--vhost", place.vhost, "--yes", "source"]) != 0
        assert plan_refusals(place) == ["disk"]

    assert code != 0
    assert "close to its disk alarm" in said
    assert place.numbers("source") == [0, 1, 2]  # on the connection that it had before


@pytest.mark.release
def test_a_disk_that_fills_after_the_plan_stops_a_conversion_before_it_disconnects_clients(place, monkeypatch, capsys):
    place.queue("source", messages=numbered(3))
    limit, carry_out = evaluate(place, "rabbit_disk_monitor:get_disk_free_limit()"), running.carry_out

    def without_room(*arguments):
        evaluate(place, "rabbit_disk_monitor:set_disk_free_limit(2 * rabbit_disk_monitor:get_disk_free())")
        return carry_out(*arguments)

    monkeypatch.setattr(running, "carry_out", without_room)
    try:
        code = run(["convert", "--vhost", place.vhost, "--yes", "source"])
    finally:
        evaluate(place, f"rabbit_disk_monitor:set_disk_free_limit({limit})")
        place.await_room()

    output = "".join(capsys.readouterr())
    assert "disconnecting clients" not in output
    assert (code != 0, "no message could be moved" in output) == (True, True), output
    assert place.numbers("source") == [0, 1, 2]  # on the connection that it had before


@pytest.mark.slow
def test_a_move_stops_before_the_memory_alarm(place):
    place.queue("source", messages=numbered(3))
    place.queue("target")
    # Real use drifts, so the monitor is given a reading that stays: 1 MiB below the limit.
    with memory_monitor_replaced(place, "gen_server:reply(From, {Limit - (1 bsl 20), Limit})"):
        code, said = place.run("move", "source", "target")

    assert code != 0
    assert "close to its memory alarm" in said
    assert place.numbers("source") == [0, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize(("late_answers", "left"), [(1, 0), (1000, 3)])
def test_a_move_waits_for_a_member_that_does_not_say_its_room(place, late_answers, left):
    place.queue("source", messages=numbered(3))
    place.queue("target")
    with memory_monitor_replaced(place, f"Number > {late_answers} andalso gen_server:reply(From, {{0, Limit}})"):
        code, said = place.run("move", "source", "target")

    assert (code != 0, "does not say how far it is from its alarms" in said) == (bool(left), bool(left)), said
    assert (place.count("source"), place.count("target")) == (left, 3 - left)


@contextmanager
def disk_reading(place, free):
    """The disk monitor stops measuring, and reports the value of the Erlang expression `free`."""
    store = f"fun(State) -> ets:insert(rabbit_disk_monitor, {{disk_free, {free}}}), State end"
    evaluate(
        place, f"[rabbit_disk_monitor:set_enabled(false), is_tuple(sys:replace_state(rabbit_disk_monitor, {store}))]"
    )
    try:
        yield
    finally:
        evaluate(place, "rabbit_disk_monitor:set_enabled(true)")
        place.await_room()


@contextmanager
def memory_monitor_replaced(place, answer):
    """`answer` serves the readings that come by erpc, as the mover's do. The real monitor serves all other calls."""
    stand_in = f"""begin
        Real = whereis(vm_memory_monitor), {{_, Limit}} = vm_memory_monitor:get_memory_use(bytes),
        IsAsked = fun(Pid) -> node(Pid) =:= node() andalso case process_info(Pid, current_stacktrace) of
            {{_, Stack}} -> lists:keymember(erpc, 1, Stack) andalso lists:keymember(get_memory_use, 2, Stack);
            undefined -> false end end,
        Serve = fun Serve(Number) -> receive
            restore -> unregister(vm_memory_monitor), register(vm_memory_monitor, Real);
            {{'$gen_call', {{Pid, _}} = From, _}} = Call ->
                case IsAsked(Pid) of true -> {answer}, Serve(Number + 1); false -> Real ! Call, Serve(Number) end
            end end,
        StandIn = spawn(fun() -> Serve(1) end), unregister(vm_memory_monitor), register(vm_memory_monitor, StandIn)
    end"""
    evaluate(place, stand_in)
    try:
        yield
    finally:
        evaluate(place, "vm_memory_monitor ! restore")


@pytest.mark.slow
def test_without_a_disk_monitor_messages_move_once_the_operator_allows_it(place, capsys):
    place.queue("source", messages=numbered(3))
    place.queue("target")
    with disk_reading(place, "'NaN'"):
        code, said = place.run("move", "source", "target")
        assert (code != 0, place.count("source"), plan_refusals(place)) == (True, 3, ["disk"])
        assert f"rabbitmqctl set_global_parameter {ALLOW_UNKNOWN_DISK} true" in said

        place.cluster.ctl(1, "set_global_parameter", ALLOW_UNKNOWN_DISK, "true")
        try:
            assert convert(place, capsys, "source") == {"source": 3}
            place.reconnect()
        finally:
            place.cluster.ctl(1, "clear_global_parameter", ALLOW_UNKNOWN_DISK)


@pytest.mark.ci
def test_a_killed_move_continues_without_a_duplicate(place):
    place.queue("a", QUORUM, numbered(8000))
    place.queue("b", QUORUM)
    with subprocess.Popen([sys.executable, "-m", "rmqcluster", "messages", "move", "a", "b"]) as command:
        wait_until(lambda: place.count("b") or command.poll() is not None, PATIENCE_SECONDS, "the move has begun")
        command.kill()

    assert place.run("move", "a", "b")[0] == 0
    assert place.numbers("b") == [*range(8000)]
