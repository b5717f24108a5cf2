"""What the members' hook for programs that name no queue type costs, and what a churn of delay queues does.

Both sides are the same three members, from which the hook is taken for every other slice of time. Its own work is also
timed inside a broker, because a difference of 2 % is less than the noise between two slices.
"""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import islice

from pika import BasicProperties
from pika.adapters.blocking_connection import BlockingChannel

from bench.cpu_time import cpu_seconds
from bench.rivals import Say
from bench.table import Row, middle
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.quorum_site import VHOST, Site, new_site
from tests.support.common import wait_until

MESSAGES, BURST, DECLARATIONS, CALLS = 10_000, 2000, 200, 100_000
CHURN_SECONDS, CHURN_PER_SECOND = 60, 10
TO_JOBS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
QUEUES = {"jobs": {}, "urgent": {"x-max-priority": 10}, "delay": TO_JOBS | {"x-expires": 3_600_000}}
REMOVE = """erpc:multicall([node() | nodes()], fun() ->
    rabbit_registry:unregister(channel_interceptor, <<"rmqcluster_queue_types">>),
    rabbit_msg_interceptor:remove(persistent_term:get(message_interceptors)) end)."""
INSTALL = "erpc:multicall([node() | nodes()], rmqcluster_queue_types, install, [])."
# The nanoseconds that the hook takes for one message on its way in. The loop is compiled, which `eval` is not.
OWN_WORK = f"""
    Content = rabbit_basic:build_content(rabbit_basic:properties([{{priority, %s}}]), <<>>),
    {{ok, Message}} = mc_amqpl:message(rabbit_misc:r(<<"{VHOST}">>, exchange, <<>>), <<"%s">>, Content),
    Forms = [element(2, erl_parse:parse_form(element(2, erl_scan:string(Text)))) || Text <- [
        "-module(timed).", "-export([run/3]).",
        "run(0, _, _) -> ok; run(N, Message, Context) ->"
        "  rmqcluster_queue_types:intercept({{'basic.publish'}}, none, none),"
        "  rabbit_msg_interceptor:intercept_incoming(Message, Context), run(N - 1, Message, Context)."]],
    {{ok, timed, Beam}} = compile:forms(Forms), code:purge(timed), code:load_binary(timed, "", Beam),
    element(1, timer:tc(timed, run, [{CALLS}, Message, #{{vhost => <<"{VHOST}">>}}])) * 1000 div {CALLS}.
"""
USAGE = """[erlang:garbage_collect(Pid) || Pid <- processes()],
    [erlang:system_info(atom_count), erlang:memory(atom_used), erlang:memory(total), ets:info(ra_state, size)]."""


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    with closing(Cluster(3, {"RMQCLUSTER_QUORUM_VHOSTS": "all"})) as cluster:
        cluster.form()
        with new_site(cluster) as site:
            for name, arguments in QUEUES.items():
                site.channel().queue_declare(name, durable=True, arguments=arguments)
            rows = [*_publishing(site, rounds, "jobs", None), *_publishing(site, rounds, "urgent", 5)]
            say("publishers measured")
            rows += [_declaring(site, name) for name in QUEUES]
            return [*rows, _dead_lettering(site, rounds), *_churn(site)]


@contextmanager
def _without_hook(site: Site) -> Iterator[None]:
    site.cluster.ctl(1, "eval", REMOVE)
    yield
    site.cluster.ctl(1, "eval", INSTALL)


def _publishing(site: Site, rounds: int, queue: str, priority: int | None) -> list[Row]:
    ours, without = [], []
    for _ in range(rounds):
        ours.append(_microseconds_per_message(site, queue, priority))
        with _without_hook(site):
            without.append(_microseconds_per_message(site, queue, priority))
    own = int(site.cluster.ctl(1, "eval", OWN_WORK % (priority or "undefined", queue))) / 1000
    kind, share = f"a message {'with' if priority else 'without'} a priority", own / middle(without)
    with_hook, alone = (
        f"{middle(values):.0f} µs ({min(values):.0f} to {max(values):.0f})" for values in (ours, without)
    )
    return [
        Row(f"the brokers' processor time for {kind}", with_hook, alone, f"{middle(ours) / middle(without):.2f}"),
        Row("the hook's own part of that", f"{own:.2f} µs", ratio=f"{share:.1%}", target="under 2 %", met=share < 0.02),
    ]


def _microseconds_per_message(site: Site, queue: str, priority: int | None) -> float:
    pids = list(site.cluster.broker_pids().values())
    with site.connection() as connection:
        channel, properties = connection.channel(), BasicProperties(delivery_mode=2, priority=priority)
        before = cpu_seconds(pids)
        for _ in range(MESSAGES):
            channel.basic_publish("", queue, bytes(100), properties)
        wait_until(lambda: _ready(channel, queue) == MESSAGES, 120, "all have arrived")
        used = cpu_seconds(pids) - before
        channel.queue_purge(queue)
    return used / MESSAGES * 1e6


def _ready(channel: BlockingChannel, queue: str) -> int:
    return int(channel.queue_declare(queue, passive=True).method.message_count)


def _milliseconds(act: Callable[[], object]) -> float:
    began = time.perf_counter()
    act()
    return (time.perf_counter() - began) * 1000


def _declaring(site: Site, name: str) -> Row:
    def through_each_member() -> float:
        channels = [site.channel(turn) for turn in range(3)]

        def declare(channel: BlockingChannel) -> float:
            time.sleep(0.01)
            return _milliseconds(lambda: channel.queue_declare(name, durable=True, arguments=arguments))

        return max(middle([declare(channel) for _ in range(DECLARATIONS)]) for channel in channels)

    arguments = QUEUES[name]
    ours = through_each_member()
    arguments = site.queues()[name]["arguments"]
    with _without_hook(site):
        without = through_each_member()
    what = f"declaring the queue `{name}` again, through the slowest member"
    return Row(what, f"{ours:.2f} ms", f"{without:.2f} ms", target="under 5 ms", met=ours < 5)


def _dead_lettering(site: Site, rounds: int) -> Row:
    """Time a backlog that is rejected at once. The peer names its type, and so sends each dead letter only once."""

    def rate(source: str) -> float:
        channel = site.channel(confirms=False)
        channel.queue_declare(source, durable=True, arguments=TO_JOBS | sources[source])
        for _ in range(BURST):
            channel.basic_publish("", source, bytes(100))
        deliveries = channel.consume(source)
        *_, (last, _, _) = islice(deliveries, BURST)
        began = time.monotonic()
        channel.basic_nack(last.delivery_tag, multiple=True, requeue=False)
        while _ready(channel, "jobs") < BURST:
            time.sleep(0.005)
        seconds = time.monotonic() - began
        channel.queue_delete(source)
        channel.queue_purge("jobs")
        return BURST / seconds

    sources = {"untyped": {}, "typed": {"x-queue-type": "quorum"}}
    ours, peer = map(middle, zip(*([rate(source) for source in sources] for _ in range(rounds)), strict=True))
    return Row("dead letters", f"{ours:,.0f}/s", f"at most once: {peer:,.0f}/s", f"{ours / peer:.2f}")


def _churn(site: Site) -> list[Row]:
    """Delay jobs as Symfony Messenger does, whose jitter gives nearly each one a queue of its own."""

    def usage() -> list[int]:
        return [int(number) for number in site.cluster.ctl(1, "eval", USAGE).strip("[]\n ").split(",")]

    def delay(milliseconds: int) -> None:
        timing = {"x-message-ttl": milliseconds, "x-expires": milliseconds + 10_000}
        channel.queue_declare(f"delay_{milliseconds}", durable=True, arguments=TO_JOBS | timing)
        channel.basic_publish("", f"delay_{milliseconds}", b"", BasicProperties(delivery_mode=2))

    channel, pids = site.channel(), list(site.cluster.broker_pids().values())
    delays = random.sample(range(1000, 5000), CHURN_SECONDS * CHURN_PER_SECOND)
    before, cpu_before, began, waits = usage(), cpu_seconds(pids), time.monotonic(), []
    for number, milliseconds in enumerate(delays):
        time.sleep(max(0.0, began + number / CHURN_PER_SECOND - time.monotonic()))
        waits.append(_milliseconds(lambda: delay(milliseconds)))  # noqa: B023 - it is called at once
    seconds, used, during = time.monotonic() - began, cpu_seconds(pids) - cpu_before, usage()
    classic = list(site.types().values()).count("classic")
    wait_until(lambda: site.types().keys() == QUEUES.keys(), 120, "the delay queues have expired")
    after, arrived = usage(), _ready(channel, "jobs")
    atoms, atom_bytes = ((after[column] - before[column]) / len(delays) for column in (0, 1))
    return [
        Row(
            "a delayed job in a new queue, until it is confirmed", f"{middle(waits):.0f} ms (at most {max(waits):.0f})"
        ),
        Row(f"the brokers, at {len(delays) / seconds:.1f} such jobs a second", f"{used / seconds:.2f} cores"),
        Row(
            "a member meanwhile",
            f"{during[3] - before[3]} more replicas, {(during[2] - before[2]) / 2**20:.0f} MiB more",
        ),
        Row("what each name leaves in a member", f"{atoms:.1f} atoms, {atom_bytes:.0f} bytes"),
        Row("a member's memory afterwards", f"{(after[2] - before[2]) / 2**20:+.0f} MiB"),
        Row("jobs that have arrived", f"{arrived} of {len(delays)}", target="all", met=arrived == len(delays)),
        Row("classic delay queues", str(classic), target="none", met=not classic, in_report=False),
    ]
