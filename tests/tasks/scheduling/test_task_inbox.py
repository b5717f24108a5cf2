"""What a worker's account can make the leader read, and how long its messages stay unacknowledged."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rmqcluster.base import strict_json
from rmqcluster.client.consumer import Delivery
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.bundles import BUNDLE, packed, unpacked
from rmqcluster.tasks.protocol.messages import (
    LIST_MAX,
    Limits,
    Offer,
    Result,
    TaskClaim,
    Ticket,
    WorkerReport,
    decode,
    encode,
)
from rmqcluster.tasks.scheduling.inbox import KEPT_MAX, Inbox
from rmqcluster.tasks.scheduling.leader import REFUSALS_MAX, Leader
from rmqcluster.tasks.scheduling.rounds import Heard, TaskStore
from rmqcluster.tasks.scheduling.scheduler import Scheduler

TASK = Task("id", "job", "small", "normal", 3, 5.0, State.RUNNING, 1, "token", "me", "worker1")
RESULT = Result("me", TASK.ticket, "job", "", False, 0, 0.0, 0.0, 0, "", b"")
REPORT = WorkerReport("me", "host", "small", 1, (), (), 0.0, "")
CLAIM = encode(TaskClaim("me", TASK.ticket, 1.5))


def padded(value):
    return b'{"unknown":' + value + b"," + CLAIM[1:]


def bundled(*bodies):
    return b"".join(b"claim %d\n%b" % (len(body), body) for body in bodies)


def delivery(kind, body):
    properties = SimpleNamespace(type=kind, user_id="worker1", reply_to="address")
    return Mock(Delivery, properties=properties, body=body)


@pytest.mark.parametrize(
    ("kind", "make"),
    [
        ("claim", lambda: padded(b"[" + b"[]," * 5_000_000 + b"0]")),
        ("claim", lambda: padded(b"[" + b"[]," * 100_000 + b"0]")),
        ("claim", lambda: padded(b'["\\\\",' + b"0," * 100_000 + b'"\\""]')),
        ("claim", lambda: padded(b"[" + b'"",' * 500_000 + b"0]")),
        ("claim", lambda: padded(b"[" * 100_000 + b"]" * 100_000)),
        ("claim", lambda: padded(b'"' + b"x" * 4_000_000 + b'"')),
        ("claim", lambda: ('["\u2200",' + "0," * 100_000 + '""]').encode("utf-16")),
        (BUNDLE, lambda: bundled(*[padded(b"[" + b"[]," * 10_000 + b"0]")] * 200)),
    ],
)
def test_what_is_too_large_is_refused_before_it_is_parsed(kind, make, monkeypatch):
    monkeypatch.setattr(strict_json.json, "loads", Mock(side_effect=AssertionError("it was parsed")))
    with pytest.raises(ValueError, match=r"too many|so large|decode"):
        unpacked(kind, make())


@pytest.mark.parametrize(
    "number", [b"9" * 2_000_000, b"9" * 4000, b"9" * 2_000_000 + b".5", b"1e999999999", b"NaN"], ids=len
)
def test_a_huge_number_is_refused(number):
    with pytest.raises(ValueError, match=r"digits|at is missing or wrong"):
        decode("claim", CLAIM.replace(b"1.5", number))


def test_the_largest_true_messages_are_read():
    names = tuple(f"shop.jobs:{number:090}" for number in range(LIST_MAX))
    tickets = tuple(Ticket(f"{number:032}", 1, "t" * 32) for number in range(1100))
    offer = Offer(TASK.ticket, "job", "", "", Limits(), bytes(2**20))
    for message in (
        replace(REPORT, granted=tickets, reserved=tickets[1000:], functions=names, secrets=names),
        replace(offer, environment=("A=" + "\x01" * 4096,) * 100),
        replace(offer, environment=("A=" + '[{,"\\' * 800,) * 100),
    ):
        assert [unpacked(BUNDLE, body) for body in packed([message])] == [[message]]


@pytest.mark.parametrize(
    ("kind", "body", "count"),
    [
        ("claim", CLAIM, 50),
        ("claim", padded(b'"' + b"x" * 70_000 + b'"'), 2),
        (BUNDLE, bundled(*[CLAIM] * 200), 7),
        ("result", encode(replace(RESULT, output=bytes(2**20))), 8),
    ],
    ids=["small", "long lines", "bundles", "large results"],
)
def test_a_round_takes_fewer_messages_the_larger_they_are(kind, body, count):
    scheduler = Scheduler("", SimpleNamespace(listed=[SimpleNamespace(user="scheduler")]), 30)
    for _ in range(60):
        scheduler._arrived.put(delivery(kind, body))
    assert len(scheduler._collect(leader=None)[0]) == count


def test_a_bundle_of_reports_is_refused():
    refused = Counter()
    assert Inbox().read([delivery(BUNDLE, *packed([REPORT] * 200))], refused) == []
    assert refused == {("worker1", "no worker says that"): 1}


def test_a_report_of_thousands_of_tickets_is_not_answered_with_thousands_of_messages():
    leader = Leader(Mock(TaskStore, offered=list, endings=list, definitions=dict), "scheduler", 0.0)
    report = replace(REPORT, granted=tuple(Ticket(str(number), 1, "") for number in range(5000)))
    assert [len(leader.work([Heard(report, "worker1", "address")], now)) for now in (1, 2)] == [REFUSALS_MAX] * 2


@pytest.mark.parametrize("retries", [0, 3])
def test_a_result_is_acknowledged_when_it_is_recorded(retries):
    """Or when so many wait for locks that the inbox would stop, unless its task cannot run again."""
    tasks = {str(number): replace(TASK, id=str(number)) for number in range(KEPT_MAX + 1)}
    tasks["once"] = replace(TASK, id="once", retries=retries, failures=retries)
    results = [delivery("result", encode(replace(RESULT, ticket=one.ticket))) for one in (*tasks.values(), TASK)]
    inbox = Inbox()
    inbox.read(results, Counter())
    inbox.settle(tasks)
    assert [one.ack.call_count for one in results] == [0] * KEPT_MAX + [1, 0, 1]
    inbox.settle({})
    assert {one.ack.call_count for one in results} == {1}
