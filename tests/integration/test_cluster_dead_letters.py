"""An untyped queue keeps its dead letters until they have arrived, and its clients notice nothing else of that."""

import time
from contextlib import contextmanager
from itertools import islice

import pytest
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.broker.http import api_path
from tests.support.clusters.cluster import await_ready, drain
from tests.support.clusters.quorum_site import VHOST
from tests.support.common import PATIENCE_SECONDS, wait_until

TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
AT_ONCE = {"x-message-ttl": 0}
MANY = 300  # more than a queue sends at a time
QUEUE = f'element(2, rabbit_amqqueue:lookup(rabbit_misc:r(<<"{VHOST}">>, queue, <<"%s">>)))'
HELD = f"element(2, ra:local_query(amqqueue:get_pid({QUEUE}), {{rabbit_fifo, query_stat_dlx, []}}))"
REPLICAS = f"[{{element(1, amqqueue:get_pid({QUEUE})), Node}} || Node <- [node() | nodes()]]"
WORKERS = """length([sys:%s(Worker) || Node <- [node() | nodes()],
    {_, Worker, _, _} <- supervisor:which_children({rabbit_fifo_dlx_sup, Node})])."""
# Starts a worker for a queue that is gone, as after a failure during a deletion. Tells if the supervisor ends.
WORKER_OF_DELETED_QUEUE = f"""
    {{ok, _}} = supervisor:start_child(rabbit_fifo_dlx_sup, [rabbit_misc:r(<<"{VHOST}">>, queue, <<"gone">>)]),
    lists:any(fun(_) -> timer:sleep(10), whereis(rabbit_fifo_dlx_sup) =:= undefined end, lists:seq(1, 50)).
"""
KILL_WORKER = f"""length([exit(Worker, kill) || Node <- [node() | nodes()],
    {{_, Worker, _, _}} <- supervisor:which_children({{rabbit_fifo_dlx_sup, Node}}),
    (catch element(2, sys:get_state(Worker))) =:= amqqueue:get_name({QUEUE % "source"})])."""
# Acts as if the queue `delay` had decided to expire just before it is used again, once it has a message.
LATE_DELETION = f"""
    Ask = fun(Query) -> catch element(2, element(2, ra:local_query(amqqueue:get_pid({QUEUE % "delay"}), Query))) end,
    Await = fun(Holds) -> true = lists:any(fun(_) -> timer:sleep(5), Holds() end, lists:seq(1, 2000)) end,
    spawn(fun() ->
        Await(fun() -> Ask({{rabbit_fifo, query_messages_total, []}}) =:= 1 end),
        timer:sleep(200),
        {{Queue, LastUse}} = {{{QUEUE % "delay"}, Ask({{erlang, element, [16]}})}},
        Await(fun() -> Ask({{erlang, element, [16]}}) =/= LastUse end),
        rabbit_amqqueue:lookup(amqqueue:get_name(Queue)) =:= {{ok, Queue}}
            andalso rabbit_amqqueue:delete(Queue, false, false, <<"expired">>)
    end).
"""


def keeps_dead_letters(site):
    rows = site.queues()
    return {name for name, row in rows.items() if row["arguments"].get("x-dead-letter-strategy") == "at-least-once"}


def held(site, queue):
    return int(site.cluster.ctl(1, "eval", f"{{_, {{Count, _}}}} = {HELD % queue}, Count."))


def await_none_held(site, queue):
    wait_until(lambda: held(site, queue) == 0, PATIENCE_SECONDS, f"{queue} holds no dead letter")


@contextmanager
def away(site, queue):
    site.cluster.ctl(1, "eval", f"[ra:stop_server(quorum_queues, Server) || Server <- {REPLICAS % queue}].")
    yield
    site.cluster.ctl(1, "eval", f"[ra:restart_server(quorum_queues, Server) || Server <- {REPLICAS % queue}].")


def publish(channel, exchange, key, count):
    bodies = [b"%d" % number for number in range(count)]
    with channel.connection.channel() as publisher:
        publisher.tx_select()  # One commit is quicker than a confirm for each.
        for body in bodies:
            publisher.basic_publish(exchange, key, body)
        publisher.tx_commit()
    return bodies


def test_only_queues_for_which_nothing_else_changes_keep_their_dead_letters(adapting_site):
    site = adapting_site
    site.set_policy("route", "^by policy", {"dead-letter-exchange": "dead"})
    site.set_policy("limit", "^limited by policy", {"max-length": 5}, kind="operator-policies")
    keeping = {"plain": TO_DEAD, "by policy": {}, "refusing": TO_DEAD | {"x-overflow": "reject-publish"}}
    others = {
        "no route": {},
        "typed": TO_DEAD | {"x-queue-type": "quorum"},
        "chosen": TO_DEAD | {"x-dead-letter-strategy": "at-most-once"},
        "dropping": TO_DEAD | {"x-overflow": "drop-head"},
        "limited": TO_DEAD | {"x-max-length": 5},
        "limited by policy": TO_DEAD,
    }
    channels = [site.channel(turn) for turn in range(3)]
    for name, arguments in (keeping | others).items():
        for channel in channels:
            channel.queue_declare(name, durable=True, arguments=arguments)
        channels[0].queue_declare(name, durable=True, arguments=arguments | {"x-queue-type": "quorum"})

    assert set(site.types().values()) == {"quorum"}
    assert keeps_dead_letters(site) == set(keeping)
    site.api.send("DELETE", api_path("policies", VHOST, "route"))
    assert keeps_dead_letters(site) == {"plain", "refusing"}


@pytest.mark.slow
def test_a_converted_queue_keeps_its_dead_letters_until_it_gets_a_limit(adapting_site):
    site, convert = adapting_site, ("convert", "source", "--vhost", VHOST, "--yes")
    with site.connection() as connection:
        connection.channel().queue_declare("source", durable=True, arguments=TO_DEAD | {"x-queue-type": "classic"})

    site.cluster.ask(1, *convert)
    assert keeps_dead_letters(site) == {"source"}
    site.cluster.ask(1, *convert, "--set", "x-max-length=5")
    assert site.queues()["source"]["arguments"].keys() == {
        *TO_DEAD,
        "x-max-length",
        "x-queue-type",
        "x-rmqcluster-untyped",
    }


@pytest.mark.slow
def test_a_converted_queue_keeps_its_dead_letters_where_the_default_stays_classic(adapting_site):
    site = adapting_site
    site.api.send("PUT", api_path("vhosts", VHOST), {"default_queue_type": "classic"})
    with site.connection() as connection:
        connection.channel().queue_declare("dead", durable=True)
        connection.channel().queue_declare("source", durable=True, arguments=TO_DEAD)
    site.cluster.ask(1, "convert", "source", "--vhost", VHOST, "--yes")
    assert keeps_dead_letters(site) == {"source"}

    channel = site.channel(1)
    for named in ({}, {"x-queue-type": "classic"}, {"x-queue-type": "quorum"}):
        channel.queue_declare("source", durable=True, arguments=TO_DEAD | named)
    bodies = publish(channel, "", "source", MANY)
    assert len(list(islice(channel.consume("source"), MANY))) == MANY
    channel.basic_nack(0, multiple=True, requeue=False)
    channel.queue_delete("source")
    assert drain(channel, "dead") == bodies
    channel.queue_declare("source", durable=True, arguments=TO_DEAD)
    assert site.types() == {"dead": "classic", "source": "classic"}


def test_dead_letters_without_a_route_are_dropped_and_hold_up_no_other(adapting_site):
    channel = adapting_site.channel()
    channel.queue_declare("source", durable=True, arguments=AT_ONCE | {"x-dead-letter-exchange": "amq.direct"})
    channel.queue_bind("source", "amq.fanout")
    channel.queue_declare("dead", durable=True)
    channel.queue_bind("dead", "amq.direct", "routed")

    publish(channel, "amq.fanout", "unrouted", MANY)
    bodies = publish(channel, "amq.fanout", "routed", 3)
    await_ready(channel, "dead", 3)
    await_none_held(adapting_site, "source")
    assert drain(channel, "dead") == bodies


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_full_queue_holds_up_no_other(adapting_site, kind):
    channel = adapting_site.channel()
    channel.queue_declare("source", durable=True, arguments=AT_ONCE | {"x-dead-letter-exchange": "amq.fanout"})
    limit = {"x-queue-type": kind, "x-max-length": 2, "x-overflow": "reject-publish"}
    for name, arguments in {"full": limit, "dead": {}}.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, "amq.fanout")

    bodies = publish(channel, "", "source", MANY)
    await_none_held(adapting_site, "source")
    assert drain(channel, "dead") == bodies
    assert sorted(drain(channel, "full")) == sorted(bodies[:2] if kind == "classic" else bodies)


def test_a_later_length_limit_drops_the_oldest_messages(adapting_site):
    channel = adapting_site.channel()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("source", durable=True, arguments=TO_DEAD)
    early = publish(channel, "", "source", 5)

    adapting_site.set_policy("limit", "^source", {"max-length": 2})
    channel.queue_declare("source", durable=True, arguments=TO_DEAD)
    channel.basic_publish("", "source", b"late")
    await_ready(channel, "dead", 4)
    assert (drain(channel, "dead"), drain(channel, "source")) == (early[:4], [early[4], b"late"])


@pytest.mark.parametrize("method", ["queue_delete", "queue_purge"])
def test_dead_letters_outlast_the_deletion_or_purge_that_follows_them(adapting_site, method):
    channel = adapting_site.channel()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("source", durable=True, arguments=TO_DEAD)
    bodies = publish(channel, "", "source", MANY)
    assert len(list(islice(channel.consume("source"), MANY))) == MANY

    channel.basic_nack(0, multiple=True, requeue=False)
    assert getattr(channel, method)("source").method.message_count == 0
    assert drain(channel, "dead") == bodies


@pytest.mark.slow
def test_dead_letters_wait_for_a_queue_that_is_away_and_keep_theirs_from_expiring(adapting_site):
    site, channel = adapting_site, adapting_site.channel()
    channel.queue_declare("dead", durable=True)
    with away(site, "dead"):
        channel.queue_declare("delay", durable=True, arguments=TO_DEAD | AT_ONCE | {"x-expires": 1000})
        bodies = publish(channel, "", "delay", 3)
        time.sleep(6.5)  # A queue looks every 5 s whether its time is up.
    await_ready(channel, "dead", 3)
    assert sorted(drain(channel, "dead")) == bodies
    wait_until(lambda: "delay" not in site.types(), PATIENCE_SECONDS, "the queue has expired")


@pytest.mark.parametrize(
    ("policy", "is_kept"),
    [({"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}, True), ({"max-length": 100}, False)],
    ids=["the same strategy", "a limit"],
)
def test_waiting_dead_letters_outlast_a_policy(adapting_site, policy, is_kept):
    site, channel = adapting_site, adapting_site.channel()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("source", durable=True, arguments=TO_DEAD | AT_ONCE)
    with away(site, "dead"):
        bodies = publish(channel, "", "source", 3)
        wait_until(lambda: held(site, "source") == 3, PATIENCE_SECONDS, "they have expired")
        site.set_policy("late", "^source", policy)

    await_ready(channel, "dead", 3)
    assert sorted(drain(channel, "dead")) == bodies
    wait_until(lambda: bool(keeps_dead_letters(site)) == is_kept, PATIENCE_SECONDS, "the arguments suit the policy")


@pytest.mark.slow
@pytest.mark.parametrize("method", ["queue_delete", "queue_purge"])
def test_a_deletion_or_purge_is_refused_while_dead_letters_do_not_get_away(adapting_site, method):
    site, channel = adapting_site, adapting_site.channel()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("source", durable=True, arguments=TO_DEAD | AT_ONCE)
    # The cluster would start a stopped queue again before the client's wait has ended.
    wait_until(lambda: int(site.cluster.ctl(1, "eval", WORKERS % "suspend")), PATIENCE_SECONDS, "its worker runs")
    bodies = publish(channel, "", "source", 3)
    wait_until(lambda: held(site, "source") == 3, PATIENCE_SECONDS, "they have expired")
    with pytest.raises(ChannelClosedByBroker, match=r"406.*still holds dead letters"):
        getattr(site.channel(1), method)("source")

    site.cluster.ctl(1, "eval", WORKERS % "resume")
    await_ready(channel, "dead", 3)
    assert sorted(drain(channel, "dead")) == bodies


def test_a_queue_that_is_declared_as_it_expires_is_created_anew(adapting_site):
    site, channel = adapting_site, adapting_site.channel()
    site.cluster.ctl(1, "eval", LATE_DELETION)
    channel.queue_declare("delay", durable=True, arguments={"x-expires": 1000})
    channel.basic_publish("", "delay", b"expired")
    time.sleep(1.05)

    channel.queue_declare("delay", durable=True, arguments={"x-expires": 1000})
    channel.basic_publish("", "delay", b"kept")
    assert next(channel.consume("delay", inactivity_timeout=PATIENCE_SECONDS))[2] == b"kept"


@pytest.mark.ci
def test_a_worker_that_fails_is_restarted_unless_its_queue_is_gone_and_takes_no_other_with_it(adapting_site):
    site, channel = adapting_site, adapting_site.channel()
    assert site.cluster.ctl(1, "eval", WORKER_OF_DELETED_QUEUE).strip() == "false"
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("source", durable=True, arguments=TO_DEAD | AT_ONCE)
    wait_until(lambda: int(site.cluster.ctl(1, "eval", KILL_WORKER)), PATIENCE_SECONDS, "its worker is killed")

    bodies = publish(channel, "", "source", 3)
    await_ready(channel, "dead", 3)
    assert sorted(drain(channel, "dead")) == bodies
