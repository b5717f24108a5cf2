"""The routes that `ordinary_clients` use, their messages, and the ledger of those."""

import itertools
import re
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal

RETRY_EVERY, RETRY_MILLISECONDS = 3, 500
BROKERS_HEADERS = re.compile(r"x-(delivery-count|acquired-count|death|(first|last)-death-\w+)$")


@dataclass(frozen=True)
class Flow:
    """One publisher and one consumer, each with its own connection."""

    name: str
    library: str
    exchange: str
    key: str
    queue: str  # that the consumer reads
    queues: dict  # name: arguments
    bindings: tuple = ()  # topic exchange, queue
    retries: bool = False
    shovelled: bool = False


def _plain(library, route):
    queue = f"ordinary.{library}.{route}"
    if route == "default":
        return Flow(queue, library, "", queue, queue, {queue: {}})
    return Flow(queue, library, f"{queue}.in", "order.paid", queue, {queue: {}}, ((f"{queue}.in", queue),))


def _retry(route):
    work, delay = f"ordinary.retry.{route}", f"ordinary.retry.{route}.delay"
    ttl = {"x-message-ttl": RETRY_MILLISECONDS}
    if route == "default":
        to = {name: {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name} for name in (work, delay)}
        return Flow(work, "pika", "", work, work, {work: to[delay], delay: to[work] | ttl}, retries=True)
    to = {name: {"x-dead-letter-exchange": f"{name}.in"} for name in (work, delay)}
    queues, bindings = {work: to[delay], delay: to[work] | ttl}, ((f"{work}.in", work), (f"{delay}.in", delay))
    return Flow(work, "py-amqp", f"{work}.in", "job.run", work, queues, bindings, retries=True)


ROUTES = ("exchange", "default")
SHOVEL_IN, SHOVEL_OUT = "ordinary.shovel.in", "ordinary.shovel.out"
FLOWS = (*(_plain(name, route) for name in ("pika", "aio-pika", "py-amqp") for route in ROUTES), *map(_retry, ROUTES))
SHOVEL = Flow(SHOVEL_OUT, "pika", "", SHOVEL_IN, SHOVEL_OUT, {SHOVEL_IN: {}, SHOVEL_OUT: {}}, shovelled=True)
BACKLOG = "ordinary.backlog"
WAITING = Flow(BACKLOG, "py-amqp", f"{BACKLOG}.in", "kept", BACKLOG, {BACKLOG: {}}, ((f"{BACKLOG}.in", BACKLOG),))


@dataclass(frozen=True)
class Message:
    key: str
    body: bytes
    properties: dict
    headers: dict

    def comparable(self):
        """As text, which tells 1 from 1.0 and True. What the broker adds on delivery is left out."""
        headers = {name: value for name, value in self.headers.items() if not BROKERS_HEADERS.match(name)}
        properties = {name: value for name, value in self.properties.items() if value is not None}
        return repr((self.key, self.body, _ordered(properties), _ordered(headers)))


def _ordered(value):
    return sorted((name, _ordered(part)) for name, part in value.items()) if isinstance(value, dict) else value


def _message(flow, number):
    properties = {"delivery_mode": 2, "priority": 0, "message_id": f"{flow.name} {number}", "content_type": "a/b"}
    return Message(flow.key, b"\x00\xff%d" % number, properties, {"number": number, "from": flow.library})


def varied_message(number, user):
    """4 is the priority that a quorum queue gives a message without one: another would change the order."""
    properties = (
        {},
        {"content_type": "application/json", "content_encoding": "gzip", "type": "invoice", "app_id": "shop"},
        {"correlation_id": f"c{number}", "reply_to": "answers", "timestamp": 1_700_000_000 + number, "priority": 4},
        {"expiration": "86400000"},
        {"user_id": user},
    )[number % 5]
    headers = (
        {},
        {"float": number + 0.1, "whole float": 2.0, "decimal": Decimal("1.25")},
        {"text": "Grüße", "bytes": b"\xff\x00", "empty": "", "void": None, "flag": True},
        {"small": -1, "large": 2**40, "time": datetime.fromisoformat("2024-05-06T07:08:09")},
        {"table": {"list": [1, "two", 3.5, {"deep": False}]}},
        {"x-own": "kept"},
    )[number % 6]
    body = b"" if number == 1 else bytes(range(256)) * (600 if number == 2 else 4)  # 600: more than one frame
    identity = {"delivery_mode": 2, "message_id": f"{BACKLOG} {number}"}
    return Message(f"kept.{number % 7}", body, properties | identity, headers)


@dataclass
class Result:
    confirmed: int = 0
    lost: list = field(default_factory=list)
    changed: list = field(default_factory=list)
    out_of_order: list = field(default_factory=list)
    failures: list = field(default_factory=list)
    duplicates: Counter = field(default_factory=Counter)  # by flow; an acknowledgement that was cut off causes one
    pauses: dict = field(default_factory=dict)  # by flow: the most seconds between two confirmations

    @property
    def longest_pause(self):
        return max(self.pauses.values(), default=0.0)

    def assert_intact(self):
        wrong = {name: getattr(self, name) for name in ("failures", "lost", "changed", "out_of_order")}
        assert not any(wrong.values()), {name: (len(cases), cases[:8]) for name, cases in wrong.items() if cases}


class Ledger:
    """Each attempt to publish has its own number, so no duplicate is the publisher's."""

    def __init__(self):
        self.sent, self.confirmed, self.received = defaultdict(list), defaultdict(list), defaultdict(list)
        self.failures = []

    def next_message(self, flow):
        message = _message(flow, len(self.sent[flow.name]))
        self.sent[flow.name].append(message)
        return message

    def confirm(self, flow):
        self.confirmed[flow.name].append((len(self.sent[flow.name]) - 1, time.monotonic()))

    def accepts(self, flow, message):
        """False if the consumer is to reject it, for another try after the delay."""
        if _is_retried(flow, number_of(flow, message)) and "x-death" not in message.headers:
            return False
        self.received[flow.name].append(message)
        return True

    def missing(self, flow):
        arrived = {number_of(flow, message) for message in self.received[flow.name][:]}
        return [number for number, _ in self.confirmed[flow.name][:] if number not in arrived]

    def result(self, flows, stopped_at):
        result = Result(failures=self.failures[:])
        for flow in flows:
            sent, confirmed = self.sent[flow.name], dict(self.confirmed[flow.name])
            result.confirmed += len(confirmed)
            result.lost += [f"{flow.name} {number}" for number in self.missing(flow)]
            arrivals = Counter()
            for message in self.received[flow.name]:
                number = number_of(flow, message)
                arrivals[number] += 1
                expected = sent[number] if number is not None else None
                if expected and flow.shovelled:
                    expected = Message(flow.queue, expected.body, expected.properties, expected.headers)
                if expected is None or expected.comparable() != message.comparable():
                    result.changed.append(f"{flow.name}: sent {_brief(expected)}, received {_brief(message)}")
            if duplicates := arrivals.total() - len(arrivals):
                result.duplicates[flow.name] = duplicates
            order = [number for number in arrivals if number in confirmed and not _is_retried(flow, number)]
            result.out_of_order += [f"{flow.name} {b} after {a}" for a, b in itertools.pairwise(order) if b < a]
            if flow is not WAITING:
                times = [*confirmed.values(), stopped_at]
                result.pauses[flow.name] = max((b - a for a, b in itertools.pairwise(times)), default=0.0)
        return result


def number_of(flow, message):
    """None for a message that this flow did not send."""
    name, _, number = (message.properties.get("message_id") or "").partition(" ")
    return int(number) if name == flow.name else None


def _is_retried(flow, number):
    return flow.retries and number is not None and number % RETRY_EVERY == 0


def _brief(message):
    return message and (message.key, len(message.body), message.body[:12], message.properties, message.headers)
