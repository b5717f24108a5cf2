"""When a queue is forwarded, what keeps a migration from its end, and what `status` says of it."""

import math

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.core.queues.migration import MigrationFacts, notes
from rmqcluster.errors import BrokerUnavailable, WrongArgument
from rmqcluster.operate.migration.addresses import api_address, listener
from rmqcluster.operate.migration.journal import ForwarderReport
from rmqcluster.operate.migration.progress import blockers, progress
from rmqcluster.operate.migration.source import Activity, SourceBroker, _queue
from rmqcluster.operate.transfer.forwarding import TURN_MESSAGES, Backlog, ForwardedQueue, allowance
from rmqcluster.operate.transfer.holding import may_take
from tests.support.migration_rig import lines_run

IDLE = {"type": "classic", "durable": True, "arguments": {}, "messages_ready": 0, "messages_unacknowledged": 0}
CLIENT = {"vhost": "shop", "name": "c", "user": "ada"}
CONSUMING = {"connection_details": {"name": "c"}, "consumer_count": 1}


def look(queues=None, asked=None, forwarded=0, **seen):
    rows = {("shop", name): {**IDLE, "name": name, **row} for name, row in ({"work": {}} | (queues or {})).items()}
    report = ForwarderReport(forwarded={"shop": {"work": forwarded}})
    live = {("shop", "work"): asked} if asked else {}
    return progress({"shop": {"work": ForwardedQueue()}}, Activity(rows, **seen), live, report, "4.2.5")


@pytest.mark.parametrize(
    ("route", "target", "is_feeding", "full_at", "allowed"),
    [
        (ForwardedQueue(), Backlog(10**6, 0), False, math.inf, TURN_MESSAGES),
        (ForwardedQueue(), Backlog(0, 0), True, math.inf, 0),
        (ForwardedQueue(), Backlog(0, 1), True, math.inf, TURN_MESSAGES),
        (ForwardedQueue(10, True), Backlog(7, 0), False, math.inf, 3),
        (ForwardedQueue(10, True), Backlog(11, 0), False, math.inf, 0),
        (ForwardedQueue(None, True), Backlog(7, 0), False, 7, 0),
        (ForwardedQueue(None, True), Backlog(6, 0), False, 7, TURN_MESSAGES),
        (ForwardedQueue(), Backlog(7, 0), False, 7, TURN_MESSAGES),
        (ForwardedQueue(deliveries=0), Backlog(0, 1), False, math.inf, 0),
    ],
)
def test_how_much_is_forwarded(route, target, is_feeding, full_at, allowed):
    assert allowance(route, target, is_feeding, full_at) == allowed


@pytest.mark.parametrize(
    "state",
    [
        {"queues": {"work": {"messages_ready": 1}}},
        {"queues": {"work": {"messages_unacknowledged": 1}}},
        {"queues": {"work": {"messages_unacknowledged": None}}, "asked": Backlog(0, 0)},
        {"queues": {"work": {"type": "quorum", "messages": 40}}, "asked": Backlog(0, 0)},
        {"asked": Backlog(1, 0)},
        {"queues": {"work": {"type": "quorum", "messages_ready": 1}}, "asked": Backlog(0, 0)},
        {"queues": {"new": {"messages_ready": 1}}},
        {"queues": {"work": {"message_stats": {"publish": 1}}}},
        {"forwarded": 1},
        {"delayed": {("shop", "later"): 1, ("shop", "idle"): 0, ("other", "later"): 1}},
        {"connections": [CLIENT]},
        {"connections": [CLIENT], "channels": [CONSUMING]},
        {"connections": [CLIENT], "channels": [], "counts_publishes": True},
        {
            "connections": [CLIENT],
            "channels": [CONSUMING | {"message_stats": {"publish": 1}}],
            "counts_publishes": True,
        },
    ],
)
def test_each_of_these_keeps_it_from_finishing(state):
    assert len(blockers(look(**state), look())) == 1


def test_a_queue_that_is_down_has_unknown_consumers_and_its_delay_queue_waits():
    rows = {"delay": {"messages_ready": 3, "consumers": 0}, "work": {"state": "down", "consumers": 0}}
    queues = {("shop", name): _queue({**IDLE, "name": name, **row}) for name, row in rows.items()}
    routes = {"shop": {"delay": ForwardedQueue(feeds=["work"]), "work": ForwardedQueue()}}

    delay, work = progress(routes, Activity(queues), {("shop", "delay"): Backlog(3, 0)}, ForwarderReport(), "4").queues

    assert (work.ready, work.consumers) == (None, None)
    assert "its dead letters" in delay.waits_for


def test_only_a_shovel_that_reads_here_may_stay():
    reading = CLIENT | {"client_properties": {"connection_name": "Shovel s"}}
    writing, seen = reading | {"name": "d"}, {"channels": [CONSUMING], "counts_publishes": True}

    assert blockers(look(connections=[reading, writing], **seen)) == []
    assert len(blockers(look(connections=[reading | {"vhost": "other"}, writing], **seen))) == 1


def test_these_do_not():
    connections = [CLIENT, CLIENT | {"vhost": "other", "name": "d"}, {**CLIENT, "user": "rmqcluster-migration-1"}]
    queues = {"log": {"type": "stream", "messages_ready": 5}, "reply": {"auto_delete": True, "messages_ready": 2}}

    now = look(queues | {"new": {}}, connections=connections, channels=[CONSUMING], counts_publishes=True)

    assert blockers(now, look()) == []
    assert [line.partition(":")[0] for line in now.not_moved] == ["shop log", "shop reply"]


@pytest.mark.parametrize(
    ("facts", "is_down"), [({}, False), ({"troubles": ("a",)}, True), ({"silent_seconds": 99}, True)]
)
def test_only_a_link_that_is_down_degrades(facts, is_down):
    kinds = [note.kind for note in notes(MigrationFacts("old:15672", ("shop",), **facts))]

    assert [(kind, kind.harmless) for kind in kinds] == [("migrating", True)] + [("link_down", False)] * is_down


@pytest.mark.parametrize(
    "url",
    [
        "https://a:SECRET@b",
        "https://a:SE/CRET@b",
        "a:SECRET@b",
        "amqp://a@b",
        "https://b",
        "https://a@b:0",
        "http://a@[",
        "",
    ],
)
def test_a_wrong_url_is_refused_and_not_repeated(url):
    with pytest.raises(WrongArgument) as refusal:
        api_address(url)

    assert "CRET" not in str(refusal.value)


@pytest.mark.parametrize("url", ["http://u@old\r", " http://u@old \r\n"])
def test_a_url_from_a_file_may_have_blanks_around_it(url):
    assert str(api_address(url)) == "http://u@old:15672"


def test_a_web_page_in_place_of_the_api_is_named(monkeypatch):
    monkeypatch.setattr(ManagementClient, "_request", lambda *_: (200, b"<html>Sign in</html>"))

    with pytest.raises(BrokerUnavailable, match=r"not JSON.*--from"):
        SourceBroker(api_address("http://u@127.0.0.1"), Secret("p"), "")


def test_the_listener_is_that_of_the_node_that_answered_and_never_less_secure():
    rows = [{"node": node, "protocol": "amqp", "port": port} for node, port in (("a", 1), ("b", 2))]
    overview = {"node": "b", "listeners": rows}

    assert str(api_address("https://a%40b@[::1]/mq/api/")) == "https://a%40b@[::1]:15671/mq"
    assert str(listener(api_address("http://u@old"), overview)) == "amqp://old:2"
    assert str(listener(api_address("https://u@old"), {"node": "b"})) == "amqps://old:5671"
    with pytest.raises(WrongArgument, match="--amqp"):
        listener(api_address("https://u@old"), overview)


@pytest.mark.parametrize(
    ("returns", "is_promising", "is_taken"), [(9, False, True), (10, False, False), (19, True, True), (20, True, False)]
)
def test_half_of_a_delivery_limit_is_saved_for_when_there_is_room(returns, is_promising, is_taken):
    assert may_take(returns, 20, is_promising) is is_taken


def test_ten_times_the_consumed_queues_are_ten_times_the_work():
    def work(count):
        rows = {("shop", f"{n}"): {**IDLE, "name": f"{n}", "messages_ready": 1, "consumers": 1} for n in range(count)}
        routes = {"shop": {name: ForwardedQueue(feeds=["dead"]) for _, name in rows}}
        return lines_run(lambda: progress(routes, Activity(rows), {}, ForwarderReport(), "4.2.5"))

    assert work(500) < 11 * work(50)
