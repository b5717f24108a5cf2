"""Makes a program from a seed.

Each program uses only a few of the `PARTS`, so that these meet each other often, and one difference hides few others.
"""

import random

from rmqcluster.broker.definitions.own_arguments import PRIORITY_MAX
from tests.equivalence.steps import (
    DELAY_EXPIRES_MS,
    DELAY_QUEUE,
    DELAY_TTL_MS,
    SHORT_TTL_MS,
    Call,
    Cancel,
    Close,
    Consume,
    Crowd,
    Declare,
    Delay,
    Get,
    Policy,
    Publish,
    Retry,
    Settle,
)

LONG_MS = 3_600_000
# The share of the programs that have each part.
PARTS = {
    # Settings of queues
    "dead_letters": 0.45,
    "length": 0.3,
    "overflow": 0.2,
    "bytes": 0.08,
    "ttl": 0.15,
    "expires": 0.06,
    "priority_queues": 0.15,
    "single_consumer": 0.1,
    "lazy": 0.1,
    "other_settings": 0.1,
    "quorum_settings": 0.06,
    "odd_settings": 0.06,
    "temporary_queues": 0.12,
    # Where the settings come from, if not from arguments
    "policies": 0.45,
    "late_policies": 0.2,
    "operator_policies": 0.08,
    "classic_policies": 0.03,  # with `apply-to: classic_queues`
    # Publishers
    "confirms": 0.5,
    "transactions": 0.25,
    "exchanges": 0.3,
    "properties": 0.2,
    "priorities": 0.1,
    "expirations": 0.12,
    "backlog": 0.01,
    "crowds": 0.1,
    "delays": 0.03,
    # Consumers
    "consumers": 0.75,
    "prefetch": 0.5,
    "global_prefetch": 0.2,
    "exclusive_consumers": 0.1,
    "consumer_arguments": 0.12,
    "requeues": 0.35,
    "retries": 0.06,
    "closes": 0.25,
    # Others
    "purges": 0.15,
    "deletions": 0.15,
    "redeclarations": 0.25,
    "shortcuts": 0.15,  # nowait, and names that are left empty
    "mistakes": 0.08,
}
# Each is the key of a policy, and after `x-` an argument. A broker that lacks one must answer alike on both sides.
SETTINGS = {
    "length": {"max-length": [0, 1, 2, 3, 5, 10]},
    "bytes": {"max-length-bytes": [0, 10, 100, 1000]},
    "ttl": {"message-ttl": [0, SHORT_TTL_MS, SHORT_TTL_MS, LONG_MS]},
    "expires": {"expires": [LONG_MS]},
    "lazy": {"queue-mode": ["lazy", "lazy", "default"]},
    "other_settings": {
        "queue-version": [2],
        "queue-master-locator": ["client-local"],
        "queue-leader-locator": ["client-local", "balanced"],
        "consumer-timeout": [LONG_MS],
    },
    "quorum_settings": {
        "delivery-limit": [-1, 1, 3],
        "dead-letter-strategy": ["at-least-once", "at-most-once"],
        "max-in-memory-length": [1],
        "max-in-memory-bytes": [100],
        "quorum-initial-group-size": [1],
        "target-group-size": [3],
        "consumer-disconnected-timeout": [LONG_MS],
        "delayed-retry-type": ["disabled", "all"],
        "delayed-retry-min": [LONG_MS],
        "delayed-retry-max": [LONG_MS],
        "member-placement-tag": ["zone"],
    },
    "odd_settings": {
        "max-age": ["1D"],
        "stream-max-segment-size-bytes": [1_000_000],
        "stream-filter-size-bytes": [32],
        "initial-cluster-size": [1],
        "ha-mode": ["all"],
        "unknown": ["text", 1],
        "max-length": [-1, "5"],
        "overflow": ["unknown"],
        "dead-letter-routing-key": ["k1"],
    },
}
OF_OPERATORS = {"expires", "message-ttl", "max-length", "max-length-bytes", "overflow", "queue-version"}
OF_OPERATORS |= {"max-in-memory-length", "max-in-memory-bytes", "delivery-limit", "target-group-size"}
PROPERTIES = {
    "content_type": ["application/json"],
    "content_encoding": ["utf-8"],
    "correlation_id": ["42"],
    "reply_to": ["replies"],
    "message_id": ["id"],
    "timestamp": [1_700_000_000],
    "type": ["job"],
    "app_id": ["shop"],
    "headers": [
        {},
        {"text": "é", "number": 2**40, "list": [1, None, True], "table": {"key": "k1"}},
        {"CC": ["q2"]},
        {"BCC": ["q2"]},
        {"x-delivery-count": 7},  # as in a message that a consumer publishes again
        {"x-opt-delivery-time": 4_000_000_000_000},
    ],
}
KEYS = ["k1", "k2"]


def generate(seed, parts=PARTS):
    return Author(seed, parts).program()


class Author:
    """Remembers what the program has declared and subscribed, so that most steps have an effect."""

    def __init__(self, seed, parts):
        self._random = random.Random(seed)
        self._pick = self._random.choice
        self._parts = {part for part, share in PARTS.items() if self._chance(share) and part in parts}
        self._queues = ["q1", "q2", "q3"][: self._pick([2, 2, 3] if self._has("dead_letters") else [1, 1, 2])]
        self._channels = self._pick([["a1"], ["a1", "a2"], ["a1", "b1"], ["a1", "a2", "b1", "c1"]])
        self._exchanges = ["e1", "e2"] if self._has("exchanges") else []
        self._declarations, self._consumers, self._policies = {}, [], {}
        self._receiving, self._transactional = [], []  # channels
        self._names = 0

    def _has(self, part, share=1.0):
        return part in self._parts and self._chance(share)

    def _chance(self, share):
        return self._random.random() < share

    def _name(self, letter):
        self._names += 1
        return f"{letter}{self._names}"

    def _queue(self):
        return "q1" if self._chance(0.6) else self._pick(self._queues)

    def _channel(self):
        return self._pick(self._channels)

    def _nowait(self):
        return self._has("shortcuts", 0.3)

    def program(self):
        steps = [step for exchange in self._exchanges for step in self._declare_exchange(exchange)]
        for queue in reversed(self._queues):
            steps += self._set_up(queue)
        steps += [step for _ in range(3) if self._exchanges for step in self._bind()]
        for channel in self._channels:
            steps += self._choose_mode(channel)
        activities = [(weight, write) for part, weight, write in self._activities() if not part or self._has(part)]
        weights, writers = zip(*activities, strict=True)
        chosen = self._random.choices(writers, weights, k=self._random.randint(5, 16))
        if self._has("delays"):
            chosen.insert(self._random.randrange(4), self._delay)
        return steps + [step for write in chosen for step in write()]

    def _activities(self):
        return [
            (None, 9, self._publish),
            (None, 3, self._get),
            (None, 5, self._settle),
            (None, 3, self._work),
            ("consumers", 4, self._consume),
            ("consumers", 1, self._cancel),
            ("prefetch", 1, lambda: self._qos(self._pick(self._receiving or self._channels), is_global=False)),
            ("global_prefetch", 3, lambda: self._qos(self._pick(self._receiving or self._channels), is_global=True)),
            ("transactions", 3, self._end_transaction),
            ("requeues", 1, self._recover),
            ("retries", 2, self._retry),
            ("closes", 2, self._close),
            ("purges", 2, self._purge),
            ("deletions", 2, self._delete),
            ("redeclarations", 3, self._declare_again),
            ("exchanges", 2, self._change_routing),
            ("late_policies", 3, self._change_policy),
            ("crowds", 8, self._crowd_again),
            ("mistakes", 2, self._mistake),
        ]

    # Queues and policies

    def _settings(self, queue):
        """Returns settings with the keys of a policy. The first queue gets the most."""
        share, settings = 0.9 if queue == "q1" else 0.25, {}
        if self._has("dead_letters", share):
            settings |= self._dead_letter_route(queue)
        if self._has("overflow", share):
            settings["overflow"] = self._pick(["reject-publish", "reject-publish", "reject-publish-dlx", "drop-head"])
            settings["max-length"] = self._pick([1, 2, 3, 10])
        for part, choices in SETTINGS.items():
            if self._has(part, share):
                keys = self._random.choices(list(choices), k=self._pick([1, 1, 2]))
                settings |= {key: self._pick(choices[key]) for key in keys}
        return settings

    def _dead_letter_route(self, queue):
        if self._exchanges and self._chance(0.5):
            key = {"dead-letter-routing-key": self._pick(KEYS)} if self._chance(0.5) else {}
            return {"dead-letter-exchange": self._pick(self._exchanges)} | key
        following = self._queues[(self._queues.index(queue) + 1) % len(self._queues)]
        return {"dead-letter-exchange": "", "dead-letter-routing-key": following if self._chance(0.95) else queue}

    def _set_up(self, queue):
        settings, before, after = self._settings(queue), [], []
        if self._has("operator_policies", 0.7):
            limits = {key: settings.pop(key) for key in list(settings) if key in OF_OPERATORS}
            before += [Policy(f"o-{queue}", queue, limits, is_of_operator=True)] if limits else []
        if settings and (self._has("policies", 0.8) or self._has("classic_policies")):
            (after if self._has("late_policies", 0.6) else before).append(self._policy(queue, settings))
            settings = self._settings(queue) if self._chance(0.2) else {}
        arguments = {f"x-{key}": value for key, value in settings.items()}
        if self._has("priority_queues", 0.8):
            arguments["x-max-priority"] = self._pick([0, 1, 3, 5, 10, 10, PRIORITY_MAX, PRIORITY_MAX + 1])
        if self._has("single_consumer", 0.8):
            arguments["x-single-active-consumer"] = self._chance(0.9)
        flags = {}
        if self._has("temporary_queues", 0.6):
            flags = self._pick([{"durable": False}, {"exclusive": True}, {"auto_delete": True}])
            flags = self._pick([flags, flags, flags | {"is_named_by_server": True}, {"is_named_by_server": True}])
        self._declarations[queue] = {"arguments": arguments, **flags}
        if not flags and self._has("crowds", 0.8):
            return before + self._crowd(queue) + after
        return [*before, Declare(self._channel(), queue, arguments, nowait=self._nowait(), **flags), *after]

    def _policy(self, queue, definition):
        """Each has its own priority, since RabbitMQ chooses among equals by chance."""
        apply_to = "classic_queues" if self._has("classic_policies") else self._pick(["queues", "queues", "all"])
        pattern = queue if self._chance(0.85) else "q.*"
        self._policies[queue] = definition
        return Policy(f"p-{queue}", pattern, definition, 3 - self._queues.index(queue), apply_to)

    def _change_policy(self):
        queue = self._queue()
        kept = self._policies.get(queue, {}) if self._chance(0.5) else {}
        return [self._policy(queue, {} if self._chance(0.2) else kept | self._settings(queue))]

    def _declare_again(self):
        queue = self._queue()
        declaration = self._declarations[queue] | {"is_named_by_server": False}
        if self._chance(0.3):
            other_arguments = {"arguments": {f"x-{key}": value for key, value in self._settings(queue).items()}}
            priorities = {"arguments": declaration["arguments"] | {"x-max-priority": 7}}
            changes = [{"arguments": {}}, other_arguments, priorities, {"durable": False}, {"auto_delete": True}]
            declaration |= self._pick([*changes, {"exclusive": True}])
        return [Declare(self._channel(), queue, **declaration, passive=self._chance(0.2), nowait=self._nowait())]

    def _purge(self):
        return [Call(self._channel(), "Queue.Purge", self._flags({"queue": self._queue()}))]

    def _delete(self):
        queue = self._queue()
        condition = self._pick([{}, {}, {}, {"if_empty": True}, {"if_unused": True}])
        deletion = Call(self._channel(), "Queue.Delete", self._flags({"queue": queue} | condition))
        return [deletion, Declare(self._channel(), queue, **self._declarations[queue])][: self._pick([1, 2, 2, 2])]

    def _flags(self, values):
        return values | {"nowait": True} if self._nowait() else values

    # Exchanges

    def _declare_exchange(self, exchange):
        kind = self._pick(["direct", "fanout", "fanout", "topic", "headers"])
        values = {"exchange": exchange, "type": kind, "durable": self._chance(0.8), "auto_delete": self._chance(0.1)}
        policies = []
        if exchange == "e1" and self._has("policies", 0.2):
            policies = [Policy("p-e1", "e1", {"alternate-exchange": "e2"}, apply_to="exchanges")]
        elif exchange == "e1" and self._chance(0.2):
            values["arguments"] = {"alternate-exchange": "e2"}
        return [Call(self._channel(), "Exchange.Declare", self._flags(values)), *policies]

    def _binding(self):
        key = self._pick([*KEYS, "#"])
        return {"queue": self._pick(self._queues), "exchange": self._pick(self._exchanges), "routing_key": key}

    def _bind(self):
        return [Call(self._channel(), "Queue.Bind", self._flags(self._binding()))]

    def _change_routing(self):
        channel, exchange = self._channel(), self._pick(self._exchanges)
        link = {"destination": "e2", "source": "e1", "routing_key": self._pick(KEYS)}
        deletion = Call(channel, "Exchange.Delete", self._flags({"exchange": exchange, "if_unused": self._chance(0.5)}))
        return self._pick(
            [
                self._bind(),
                [Call(channel, "Queue.Unbind", self._binding())],
                [Call(channel, "Exchange.Bind", self._flags(link))],
                [Call(channel, "Exchange.Unbind", self._flags(link))],
                [deletion, *self._declare_exchange(exchange)],
            ]
        )

    # Publishers

    def _choose_mode(self, channel):
        if self._has("transactions", 0.7):
            self._transactional.append(channel)
            return [Call(channel, "Tx.Select")]
        return [Call(channel, "Confirm.Select")] if self._has("confirms", 0.8) else []

    def _properties(self):
        properties = {"delivery_mode": 2} if self._chance(0.6) else {}
        if self._has("priority_queues", 0.8) or self._has("priorities", 0.8):
            properties["priority"] = self._pick([0, 1, 2, 4, 5, 9, 35, 255])
        if self._has("expirations", 0.6):
            properties["expiration"] = str(self._pick([0, SHORT_TTL_MS, SHORT_TTL_MS, LONG_MS]))
        for name, values in PROPERTIES.items():
            if self._has("properties", 0.6 if name == "headers" else 0.2):
                properties[name] = self._pick(values)
        return properties

    def _publish(self, queue=None):
        is_routed = not queue and self._has("exchanges", 0.6)
        route = (self._pick(KEYS), self._pick(self._exchanges)) if is_routed else (queue or self._queue(), "")
        count = 2100 if self._has("backlog", 0.2) else self._pick([1, 1, 2, 3, 5, 8, 20])
        sizes = [0, 30, 400] if self._has("bytes") else [0, 5000, 200_000] if self._has("properties", 0.3) else [0]
        options = {
            "size": self._pick(sizes) if count < 100 else 0,
            "mandatory": self._chance(0.2),
            # With a TTL, the length of a queue would depend on the publisher's speed.
            "one_by_one": 1 < count < 100 and self._chance(0.4) and not self._parts & {"ttl", "expirations"},
            "commits": not self._has("transactions", 0.3),
        }
        return [Publish(self._channel(), self._name("m"), *route, count, self._properties(), **options)]

    def _end_transaction(self):
        method = self._pick(["Tx.Commit", "Tx.Commit", "Tx.Rollback"])
        return [Call(self._pick(self._transactional), method)] if self._transactional else []

    def _crowd(self, queue):
        clients, count, apart_ms = self._pick([6, 6, 12]), self._pick([1, 5, 25]), self._pick([0, 1, 1, 3])
        arguments = self._declarations[queue]["arguments"]
        return [Crowd(queue, self._name("m"), arguments, clients, count, self._has("confirms"), apart_ms)]

    def _crowd_again(self):
        """Only a new queue has a race, and few races are lost."""
        queue = self._queue()
        deletion = [Call(self._channel(), "Queue.Delete", {"queue": queue})] if self._chance(0.8) else []
        return deletion + self._crowd(queue)

    def _delay(self):
        settings = {"expires": DELAY_EXPIRES_MS, "message-ttl": DELAY_TTL_MS}
        settings |= {"dead-letter-exchange": "", "dead-letter-routing-key": self._queues[-1]}
        policies = []
        if self._has("policies"):
            policies, settings = [Policy("p-delay", DELAY_QUEUE, settings)], {}
        arguments = {f"x-{key}": value for key, value in settings.items()}
        use = self._pick(["declare", "declare", "declare", "passive", "get"])
        return [*policies, Delay(self._channel(), self._name("m"), arguments, use, self._chance(0.2))]

    # Consumers

    def _qos(self, channel, is_global):
        values = {"prefetch_count": self._pick([0, 1, 2, 2, 3, 15])}
        return [Call(channel, "Basic.Qos", values | {"global_qos": True} if is_global else values)]

    def _source(self, channel):
        """Returns the name of a queue to receive from, and the steps that must come first."""
        queue = self._queue()
        self._receiving.append(channel)
        return ("", [Declare(channel, queue, passive=True)]) if self._has("shortcuts", 0.3) else (queue, [])

    def _consume(self):
        channel, name, arguments = self._channel(), self._name("c"), {}
        queue, steps = self._source(channel)
        steps += self._qos(channel, is_global=False) if self._has("prefetch", 0.8) else []
        steps += self._qos(channel, is_global=True) if self._has("global_prefetch", 0.6) else []
        if self._has("consumer_arguments", 0.7):
            priority = {"x-priority": self._pick([-1, 1, 5])}
            others = [{"x-cancel-on-ha-failover": True}, {"x-consumer-timeout": LONG_MS}, {"x-stream-offset": "first"}]
            arguments = self._pick([priority] * 6 + others)
        self._consumers.append((channel, name))
        flags = self._chance(0.15), self._has("exclusive_consumers", 0.5), self._chance(0.05), self._nowait()
        return [*steps, Consume(channel, queue, name, arguments, *flags, is_named_by_server=self._chance(0.3))]

    def _cancel(self):
        if not self._consumers:
            return []
        return [Cancel(*self._consumers.pop(self._random.randrange(len(self._consumers))), self._nowait())]

    def _get(self):
        channel = self._channel()
        queue, steps = self._source(channel)
        return [*steps, Get(channel, queue, self._pick([1, 1, 2, 4]), self._chance(0.25))]

    def _work(self):
        """Takes messages all the way from a publisher to their settlement, which chance alone seldom does."""
        channel, queue = self._channel(), self._queue()
        self._receiving.append(channel)
        return [*self._publish(queue), Get(channel, queue, self._pick([1, 3])), *self._settle(channel)]

    def _settle(self, channel=None):
        if not self._receiving:
            return self._get()
        channel, how = channel or self._pick(self._receiving), self._pick(["ack", "nack", "reject"])
        requeue, multiple = how != "ack" and self._has("requeues", 0.6), how != "reject" and self._chance(0.4)
        steps = [Settle(channel, how, self._pick([0, 0, 1, 2, -1]), requeue, multiple)]
        return [*steps, Call(channel, "Tx.Commit")] if channel in self._transactional and self._chance(0.5) else steps

    def _recover(self):
        method = self._pick(["Basic.Recover", "Basic.RecoverAsync"])
        return [Call(self._pick(self._receiving or self._channels), method, {"requeue": True})]

    def _retry(self):
        how = self._pick(["nack", "reject", "recover", "close"])
        return [Retry("d1", self._queue(), how, self._pick([2, 5, 25]))]

    def _close(self):
        channel = self._pick(self._receiving or self._channels)
        return [self._pick([Close(channel), Close(channel), Close(channel[0]), Close(channel[0], is_abrupt=True)])]

    def _mistake(self):
        channel = self._channel()
        calls = [
            ("Basic.Ack", {"delivery_tag": 9999}),
            ("Basic.Recover", {"requeue": False}),
            ("Basic.Qos", {"prefetch_size": 1, "global_qos": self._chance(0.5)}),
            ("Channel.Flow", {"active": False}),
            ("Access.Request", {}),
            ("Exchange.Declare", {"exchange": "e9", "passive": True}),
            ("Queue.Declare", {"queue": "amq.reserved", "durable": True}),
            ("Queue.Purge", {"queue": "q9"}),
            ("Queue.Delete", {"queue": "q9"}),
            *((method, {}) for method in ("Tx.Select", "Tx.Commit", "Tx.Rollback", "Confirm.Select")),
        ]
        steps = [Call(channel, *call) for call in calls]
        steps += [Get(channel, "q9"), Consume(channel, "q9", self._name("c"))]
        steps += [Publish(channel, self._name("m"), "q9", self._pick(["", "e9"]), mandatory=True)]
        steps += [Consume(owner, self._queue(), name) for owner, name in self._consumers[:1]]  # a tag in use
        return [self._pick(steps)]
