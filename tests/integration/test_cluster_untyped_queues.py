"""A queue whose declaration names no type does for its clients what a classic queue does, even as a quorum queue."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from rmqcluster.broker.http import api_path
from tests.support.clusters.cluster import await_ready, drain, get_message
from tests.support.clusters.quorum_site import VHOST
from tests.support.common import PATIENCE_SECONDS, wait_until

QUORUM = {"x-queue-type": "quorum"}
REFUSING = {"x-overflow": "reject-publish"}
LIMITED = {"x-max-length": 10} | REFUSING
DEAD_LETTERS = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
# Keeps all members from starting replicas, until half a second after the queue `new` has its record.
SLOW_CREATION = f"""
    #{{names := #{{server_sup := Name}}}} = ra_system:fetch(quorum_queues),
    Supervisors = [{{Name, Node}} || Node <- rabbit_nodes:list_running()],
    lists:foreach(fun sys:suspend/1, Supervisors),
    Exists = fun(_) -> timer:sleep(10), rabbit_amqqueue:exists(rabbit_misc:r(<<"{VHOST}">>, queue, <<"new">>)) end,
    spawn(fun() -> lists:any(Exists, lists:seq(1, 6000)), timer:sleep(500),
        lists:foreach(fun sys:resume/1, Supervisors) end).
"""
# The time from which the expiry of the queue `old` counts. It is the largest number in the queue's state.
LAST_USE = f"""
    {{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{VHOST}">>, queue, <<"old">>)),
    {{ok, {{_, Fields}}, _}} = ra:local_query(amqqueue:get_pid(Queue), {{erlang, tuple_to_list, []}}),
    lists:max(lists:filter(fun erlang:is_integer/1, Fields)).
"""


def test_clients_that_declare_a_new_queue_at_once_lose_no_message(site):
    connections = [site.channel(turn).connection for turn in range(6)]
    together = threading.Barrier(len(connections), timeout=PATIENCE_SECONDS)
    observer = site.channel()

    def declare_and_publish(connection, delay):
        with connection.channel() as channel:
            channel.confirm_delivery()
            together.wait()
            time.sleep(delay)
            channel.queue_declare("new", durable=True)
            channel.basic_publish("", "new", b"kept")

    with ThreadPoolExecutor(len(connections)) as pool:
        for step in (0, 0.05):  # The later clients find the queue's record, and what its namesake has left behind.
            site.cluster.ctl(1, "eval", SLOW_CREATION)
            list(pool.map(declare_and_publish, connections, [turn * step for turn in range(len(connections))]))
            assert site.types() == {"new": "quorum"}
            assert observer.queue_delete("new").method.message_count == len(connections)


@pytest.mark.parametrize("size", [1, 3])
def test_a_commit_fails_if_a_full_queue_has_refused_one_of_its_messages(site, size):
    channel, observer = site.channel(1, confirms=False), site.channel()
    channel.queue_declare("limited", durable=True, arguments=LIMITED | QUORUM)
    channel.tx_select()
    committed = []

    def commit_many():
        for number in range(200):
            bodies = [b"%d.%d" % (number, part) for part in range(size)]
            for body in bodies:
                channel.basic_publish("", "limited", body)
            channel.tx_commit()
            committed.extend(bodies)

    with pytest.raises(ChannelClosedByBroker, match=r"406.*partial tx completion"):
        commit_many()
    assert len(committed) >= 9
    assert drain(observer, "limited")[: len(committed)] == committed
    assert site.types() == {"limited": "quorum"}

    for _ in range(11):
        observer.basic_publish("", "limited", b"fills")
    newcomer = site.channel(confirms=False)
    newcomer.tx_select()
    newcomer.basic_publish("", "limited", b"refused")
    with pytest.raises(ChannelClosedByBroker, match=r"406.*partial tx completion"):
        newcomer.tx_commit()


def test_transactions_of_which_nothing_is_refused_are_committed(site):
    channel = site.channel(confirms=False)
    channel.queue_declare("quorum", durable=True)
    channel.queue_declare("classic", durable=True, arguments={"x-queue-type": "classic"})
    channel.tx_select()
    channel.tx_commit()
    for queues in (["quorum"], ["nowhere"], ["classic"], ["classic", "nowhere", "quorum"]):
        for body, end in ((b"undone", channel.tx_rollback), (b"kept", channel.tx_commit)):
            for queue in queues:
                channel.basic_publish("", queue, body)
            end()
        channel.tx_select()
    channel.basic_publish("", "quorum", b"undone")
    channel.tx_rollback()
    channel.basic_ack(get_message(channel, "quorum")[0].delivery_tag)
    channel.tx_commit()
    channel.close()

    observer = site.channel()
    assert (drain(observer, "quorum"), drain(observer, "classic")) == ([b"kept"], [b"kept"] * 2)


def test_a_new_queue_is_classic_if_only_then_its_policy_takes_effect(site):
    limit = {"max-length": 2}
    site.set_policy("lazy", "^lazy", DEAD_LETTERS | {"queue-mode": "lazy"})
    site.set_policy("scoped", "^scoped|^paired", limit, "classic_queues", priority=1)
    site.set_policy("paired", "^paired", {"max-length": 3}, "quorum_queues")
    site.set_policy("refusing", "^refusing", DEAD_LETTERS | limit | {"overflow": "reject-publish-dlx"})
    site.set_policy("dropping", "^dropping", limit | {"overflow": "drop-head"})
    site.set_policy("short", "^shadowed", {"message-ttl": 1}, priority=-1)
    site.set_policy("idle", "^idle|^shadowed", {"queue-mode": "lazy"})
    site.set_policy("imposed", "^imposed", limit | {"overflow": "reject-publish-dlx"}, kind="operator-policies")
    classic = {"lazy": {}, "scoped": {}, "refusing": {}, "shadowed": {}, "imposed": {}, "dropping.not": LIMITED}
    quorum = {"dead": {}, "paired": {}, "dropping": {}, "idle": {}, "lazy.named": QUORUM}
    channel = site.channel(1)
    for name, arguments in (classic | quorum).items():
        channel.queue_declare(name, durable=True, arguments=arguments)
    assert site.types() == dict.fromkeys(classic, "classic") | dict.fromkeys(quorum, "quorum")

    channel.basic_publish("", "lazy", b"rejected")
    channel.basic_reject(get_message(channel, "lazy")[0].delivery_tag, requeue=False)
    await_ready(channel, "dead", 1)
    for body in (b"oldest", b"older"):
        channel.basic_publish("", "refusing", body)
    with pytest.raises(NackError):
        channel.basic_publish("", "refusing", b"newest")
    await_ready(channel, "dead", 2)
    assert drain(channel, "dead") == [b"rejected", b"newest"]


@pytest.mark.ci
def test_a_new_queue_is_classic_if_at_its_small_limit_a_quorum_queue_would_keep_fewer_messages(adapting_site):
    site, small, refusing = adapting_site, {"max-length-bytes": 1000}, {"overflow": "reject-publish"}
    site.set_policy("small", "^small", small)
    site.set_policy("large", "^large", {"max-length-bytes": 100_000_000})
    site.set_policy("refusing", "^refusing", small | refusing)
    site.set_policy("safeguard", "^safeguard", {"max-length": 100_000} | refusing, kind="operator-policies")
    site.set_policy("chosen", "^chosen", small, "quorum_queues")
    ring, priorities = {"x-max-length": 99_999}, {"x-max-priority": 5}
    classic = {"small": {}, "refusing": {}, "limited": ring | REFUSING, "ranked": ring | priorities}
    quorum = {"large": priorities, "safeguard": {}, "chosen": {}, "ring": ring, "unlimited": REFUSING}
    channel = site.channel()
    for name, arguments in (classic | quorum).items():
        channel.queue_declare(name, durable=True, arguments=arguments)

    assert site.types() == dict.fromkeys(classic, "classic") | dict.fromkeys(quorum, "quorum")


@pytest.mark.ci
def test_the_time_of_an_untyped_queue_starts_anew_when_a_policy_makes_it_expire_and_when_it_is_declared(site):
    def last_use():
        return int(site.cluster.ctl(1, "eval", LAST_USE))

    channel = site.channel()
    channel.queue_declare("old", durable=True)
    created = last_use()
    site.set_policy("expiring", "^old", {"expires": 3_600_000})
    renewed = wait_until(lambda: (now := last_use()) > created and now, PATIENCE_SECONDS, "the policy counts as a use")
    channel.queue_declare("old", durable=True)
    wait_until(lambda: last_use() > renewed, PATIENCE_SECONDS, "the declaration counts as a use")


@pytest.mark.slow
def test_declaring_a_queue_again_postpones_the_expiry_that_a_policy_gives_it(site):
    kept = {"plain": {}, "single": {"x-single-active-consumer": True}, "passive": {}}
    channel = site.channel(1)
    for name, arguments in (kept | {"idle": {}}).items():
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.basic_publish("", name, b"kept")
    site.set_policy("expiring", ".*", {"expires": 10_000})

    def declare_until_gone(idle):
        def is_gone():
            for name, arguments in kept.items():
                declared = channel.queue_declare(name, name == "passive", durable=True, arguments=arguments).method
                assert name == "single" or declared.consumer_count == 0
            time.sleep(0.2)
            return idle not in site.types()

        wait_until(is_gone, PATIENCE_SECONDS, f"{idle} has expired")

    declare_until_gone("idle")
    channel.queue_declare("younger", durable=True)
    declare_until_gone("younger")
    for name in kept:
        assert next(channel.consume(name, auto_ack=True, inactivity_timeout=PATIENCE_SECONDS))[2] == b"kept"
        channel.cancel()
    wait_until(lambda: not site.types(), PATIENCE_SECONDS, "the queues that nobody declares have expired")


@pytest.mark.slow
def test_a_queue_keeps_its_derived_policy_when_it_gets_other_arguments(site):
    with site.connection() as connection:
        connection.channel().queue_declare("jobs", durable=True)
    site.set_policy("lazy", "^jobs", DEAD_LETTERS | {"queue-mode": "lazy"})
    site.await_settings({"jobs": DEAD_LETTERS})

    done = site.cluster.cli(1, "convert", "jobs", "--vhost", VHOST, "--set", "x-message-ttl=60000", "--yes")

    assert done.returncode == 0, done.stdout + done.stderr
    site.set_policy("lazy", "^jobs", {"max-length": 5, "queue-mode": "lazy"})
    site.await_settings({"jobs": {"max-length": 5}})


@pytest.mark.parametrize(
    "program",
    [
        "own 2, global 15",
        "own 2, global 0",
        "global 15, own 2, consume, global 0",
        "global 3, consume, own 2",
        "global 15, consume, global 2",
    ],
)
def test_a_consumer_with_two_prefetches_holds_what_it_holds_where_classic_is_the_default(site, program):
    if "consume" in program and site.is_older("4.0"):
        pytest.skip("on this RabbitMQ, a running consumer keeps its prefetch")

    def run(queue):
        channel = site.channel()
        channel.queue_declare(queue, durable=True)
        for step in (*program.split(", "), *["consume"] * ("consume" not in program)):
            if step == "consume":
                channel.basic_consume(queue, print)
            else:
                channel.basic_qos(prefetch_count=int(step.split()[1]), global_qos=step.startswith("global"))
        for _ in range(20):
            channel.basic_publish("", queue, b"")
        return channel

    site.api.send("PUT", api_path("vhosts", VHOST), {"default_queue_type": "classic"})
    reference = run("classic")
    site.api.send("PUT", api_path("vhosts", VHOST), {"default_queue_type": "quorum"})
    channel = run("quorum")

    def ready(channel, queue):
        return channel.queue_declare(queue, passive=True).method.message_count

    assert site.types() == {"classic": "classic", "quorum": "quorum"}
    wait_until(lambda: ready(channel, "quorum") == ready(reference, "classic"), PATIENCE_SECONDS, "both hold as many")


def test_a_channel_finds_what_it_has_just_published_without_confirms(site):
    site.channel().queue_declare("own", durable=True)
    for turn in range(3):
        channel = site.channel(turn, confirms=False)
        for _ in range(10):
            channel.basic_publish("", "own", b"got")
            assert channel.basic_get("own", auto_ack=True)[2] == b"got"
            channel.basic_publish("", "own", b"counted")
            assert channel.queue_declare("own", passive=True).method.message_count == 1
            channel.basic_publish("", "own", b"purged")
            assert channel.queue_purge("own").method.message_count == 2


def test_a_prefetch_does_not_hold_back_a_consumer_that_acknowledges_nothing(site):
    consumer, publisher = site.channel(), site.channel(1, confirms=False)
    consumer.queue_declare("latest", durable=True, arguments={"x-max-length": 1})
    consumer.basic_qos(prefetch_count=1)
    received = []
    consumer.basic_consume("latest", lambda *message: received.append(message[3]), auto_ack=True)
    consumer.queue_declare("latest", passive=True)
    bodies = [b"%d" % number for number in range(50)]
    for body in bodies:
        publisher.basic_publish("", "latest", body)

    wait_until(
        lambda: consumer.connection.process_data_events(0.05) or bodies[-1] in received, PATIENCE_SECONDS, "the end"
    )
    assert received == bodies


def consumes(channel, queue, exclusive=False):
    """Return the tag of a new consumer, or None if the queue is in exclusive use."""
    try:
        return channel.basic_consume(queue, print, exclusive=exclusive)
    except ChannelClosedByBroker as error:
        if (error.reply_code, error.reply_text.endswith("in exclusive use")) != (403, True):
            raise
        return None


def test_an_exclusive_consumer_is_the_only_one(site):
    first = site.channel()
    first.queue_declare("jobs", durable=True)
    first.basic_publish("", "jobs", b"held by a client that is no consumer")
    assert get_message(first, "jobs")
    tag = consumes(first, "jobs", exclusive=True)
    assert tag
    assert not consumes(site.channel(1), "jobs", exclusive=True)
    assert not consumes(site.channel(2), "jobs")

    first.basic_cancel(tag)
    for turn in range(3):
        with site.connection(turn) as connection:
            assert consumes(connection.channel(), "jobs", exclusive=True)
    assert consumes(first, "jobs")
    assert consumes(site.channel(1), "jobs")
    assert not consumes(site.channel(2), "jobs", exclusive=True)

    first.queue_declare("named", durable=True, arguments=QUORUM)
    assert all(consumes(site.channel(turn), "named", exclusive=True) for turn in range(2))
    assert site.types() == {"jobs": "quorum", "named": "quorum"}


def test_a_queue_with_a_single_active_consumer_takes_no_exclusive_one(site):
    site.channel().queue_declare("jobs", durable=True, arguments={"x-single-active-consumer": True})

    assert consumes(site.channel(), "jobs", exclusive=True) is None
    assert consumes(site.channel(), "jobs")


def test_a_consumer_with_a_priority_does_not_displace_the_single_active_one(site):
    first, second = site.channel(), site.channel(1)
    first.queue_declare("single", durable=True, arguments={"x-single-active-consumer": True})
    deliveries = first.consume("single", inactivity_timeout=0.1)
    next(deliveries)
    second.basic_consume("single", lambda *_: None, arguments={"x-priority": 5})

    second.basic_publish("", "single", b"for the first")
    assert wait_until(lambda: next(deliveries)[2], PATIENCE_SECONDS, "the first consumer gets it") == b"for the first"


def test_one_of_several_simultaneous_exclusive_consumers_wins(site):
    channels = [site.channel(turn) for turn in range(6)]
    together = threading.Barrier(len(channels), timeout=PATIENCE_SECONDS)

    def compete(channel):
        together.wait()
        channel.queue_declare("jobs", durable=True)
        return consumes(channel, "jobs", exclusive=True)

    with ThreadPoolExecutor(len(channels)) as pool:
        assert sum(map(bool, pool.map(compete, channels))) == 1


@pytest.mark.parametrize(("flag", "code"), [("exclusive", 405), ("auto_delete", 406)])
def test_a_lasting_queue_cannot_be_declared_as_a_temporary_one(site, flag, code):
    creator = site.channel()
    for name in ("first", "second", "third"):
        other = site.channel()
        creator.queue_declare(name, durable=True)
        with pytest.raises(ChannelClosedByBroker) as refusal:
            other.queue_declare(name, durable=True, **{flag: True})  # It comes while the queue is being marked.
        assert refusal.value.reply_code == code


def test_a_queue_is_deleted_on_a_condition_only_if_that_holds(site):
    def refusal(channel, **conditions):
        with pytest.raises(ChannelClosedByBroker) as raised:
            channel.queue_delete("jobs", **conditions)
        return raised.value.reply_code, raised.value.reply_text.rpartition("' ")[2]

    owner = site.channel()
    owner.queue_declare("jobs", durable=True)
    for turn in range(5):
        publisher = site.channel(turn, confirms=False)
        publisher.basic_publish("", "jobs", b"still on its way")
        assert refusal(publisher, if_empty=True) == (406, "not empty")
        assert drain(owner, "jobs") == [b"still on its way"]

    with site.connection(1) as connection:
        connection.channel().basic_consume("jobs", print)
        assert refusal(site.channel(), if_unused=True, if_empty=True) == (406, "in use")
    owner.queue_delete("jobs", if_unused=True, if_empty=True)
    assert site.types() == {}

    owner.queue_declare("jobs", durable=True)
    owner.basic_publish("", "jobs", b"unwanted")
    assert owner.queue_delete("jobs", if_unused=True).method.message_count == 1


def test_an_account_that_may_not_delete_a_queue_is_not_told_whether_it_is_empty(site):
    with site.connection() as connection:  # A change of its permissions would close it.
        owner = connection.channel()
        owner.confirm_delivery()
        owner.queue_declare("jobs", durable=True)
        owner.basic_publish("", "jobs", b"")
    site.api.send("PUT", api_path("permissions", VHOST, "app1"), dict.fromkeys(("configure", "write", "read"), "^$"))

    with pytest.raises(ChannelClosedByBroker, match="403"):
        site.channel().queue_delete("jobs", if_empty=True)
