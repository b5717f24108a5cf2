"""A virtual host and its traffic, generated from a seed. Arguments and properties are bytes, as on the wire."""

import random
import re
import struct
from dataclasses import dataclass, field

from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties

USER, PASSWORD = "application", "its password"
PLUGINS = [
    *(f"rabbitmq_{name}_exchange" for name in ("consistent_hash", "jms_topic", "random", "recent_history")),
    "rabbitmq_sharding",
]
TYPES = ("direct", "fanout", "topic", "headers", "x-consistent-hash", "x-modulus-hash")
TYPES += ("x-random", "x-local-random", "x-recent-history", "x-jms-topic")
KEYS = [f"{noun}.{verb}" for noun in ("order", "invoice", "größe") for verb in ("new", "paid", "gone")]
DEAD_LETTERS, DEAD, DELAY, DUE, STREAM = "dead-letters", "dead", "delay", "due", "log"
SINKS = (DEAD, DUE, STREAM)  # read once, at the end: what reaches them does not wait for a confirm
VALUES = [
    (b"V", b""),
    (b"S", b"undefined"),
    (b"S", b"text"),
    (b"S", b"caf\xe9"),
    (b"x", b"\0\xff"),
    (b"t", b"\1"),
    (b"b", b"\7"),
    (b"s", b"\0\7"),
    (b"I", b"\0\0\0\7"),
    (b"l", b"\0" * 7 + b"\7"),
    (b"f", struct.pack(">f", 0.1)),
    (b"d", struct.pack(">d", 2.0)),
    (b"D", struct.pack(">BI", 2, 1990)),
    (b"T", (1700000000).to_bytes(8)),
    (b"A", join_field(None, b"s", b"\0\1")),
    (b"F", join_field(b"inner", b"V", b"")),
]
HEADERS = {f"h{number}": value for number, value in enumerate(VALUES)}


@dataclass(frozen=True)
class Exchange:
    name: str
    type: str
    arguments: bytes = b""
    auto_delete: bool = False
    internal: bool = False


@dataclass(frozen=True)
class Queue:
    name: str
    arguments: bytes = b""


@dataclass(frozen=True)
class Binding:
    source: str
    destination: str
    key: str = ""
    arguments: bytes = b""
    to_exchange: bool = False


@dataclass
class Topology:
    exchanges: list[Exchange] = field(default_factory=list)
    queues: list[Queue] = field(default_factory=list)
    bindings: list[Binding] = field(default_factory=list)  # in the order in which they are made
    policies: dict[str, dict] = field(default_factory=dict)
    operator_policies: dict[str, dict] = field(default_factory=dict)
    limits: dict[str, int] = field(default_factory=dict)

    @property
    def work_queues(self):
        return [queue.name for queue in self.queues if queue.name not in (*SINKS, DELAY)]

    @property
    def bounded_queues(self):
        """Those whose length limit the traffic may reach."""
        policies = [*self.policies.values(), *self.operator_policies.values()]
        patterns = [policy["pattern"] for policy in policies if "max-length" in policy["definition"]]
        return {
            queue.name
            for queue in self.queues
            if b"\x0cx-max-length" in queue.arguments or any(re.search(pattern, queue.name) for pattern in patterns)
        }


def table(values):
    """Of texts, numbers, truth values, and pairs of a tag and its bytes."""

    def typed(value):
        if isinstance(value, tuple):
            return value
        if isinstance(value, bool):
            return b"t", bytes([value])
        return (b"S", value.encode()) if isinstance(value, str) else (b"I", value.to_bytes(4))

    return b"".join(join_field(name.encode(), *typed(value)) for name, value in sorted(values.items()))


def generate(seed, version):
    dice, topology = random.Random(seed), Topology()
    names = [f"q{number}" for number in range(8)] + ["größe & co", "-dash"]
    topology.queues = [Queue(name, table(_queue_arguments(dice))) for name in names]
    topology.queues += [Queue(DEAD), Queue(DUE), Queue(STREAM, table({"x-queue-type": "stream"}))]
    delay = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": DUE}
    topology.queues.append(Queue(DELAY, table(delay)))
    topology.exchanges = [Exchange(DEAD_LETTERS, "fanout"), Exchange("unrouted", "fanout")]
    topology.bindings = [Binding(DEAD_LETTERS, DEAD), Binding("unrouted", dice.choice(names))]
    for kind in TYPES:
        if kind != "x-local-random" or not is_older(version, "4.0"):
            _add_exchange(dice, topology, kind, names)
    topology.bindings += [Binding("amq.fanout", STREAM), Binding("the-direct", DELAY, KEYS[0])]
    topology.bindings += [Binding("amq.topic", dice.choice(names), "order.#")]
    topology.exchanges.append(Exchange("inner", "fanout", internal=True))
    topology.bindings += [
        Binding("inner", dice.choice(names)),
        Binding("the-topic", "inner", "*.new", to_exchange=True),
    ]
    topology.bindings.append(Binding("the-x-consistent-hash", "inner", "2", to_exchange=True))
    dice.shuffle(topology.bindings)
    for number in range(3):
        topology.policies[f"p{number}"] = _policy(dice, names, number, version)
    if dice.random() < 0.5:
        definition = dice.choice([{"max-length": 12}, {"message-ttl": 3_600_000}])
        topology.operator_policies["cap"] = {"pattern": "^q[0-2]$", "apply-to": "queues", "definition": definition}
    topology.limits = {"max-queues": len(topology.queues) + dice.choice([0, 3, 50]), "max-connections": 20}
    return topology


def _queue_arguments(dice):
    choices = [
        {"x-message-ttl": dice.choice([3_600_000, (b"l", (3_600_000).to_bytes(8))])},
        {"x-expires": 3_600_000},
        {"x-max-length": (b"s", b"\0\x0f"), "x-overflow": dice.choice(["drop-head", "reject-publish"])},
        {"x-max-length-bytes": 100_000},
        {"x-dead-letter-exchange": DEAD_LETTERS},
        {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DEAD},
        {"x-single-active-consumer": True},
        {"x-own": dice.choice(VALUES)},
    ]
    arguments = {key: value for choice in dice.sample(choices, dice.randrange(4)) for key, value in choice.items()}
    kinds = [{}, {"x-queue-type": "classic"}, {"x-queue-type": "quorum"}, {"x-max-priority": (b"b", b"\5")}]
    return arguments | dice.choices(kinds, [5, 2, 1, 1])[0]


def _add_exchange(dice, topology, kind, queues):
    name, arguments = f"the-{kind}", {}
    if kind in ("direct", "topic", "headers") and dice.random() < 0.5:
        arguments["alternate-exchange"] = "unrouted"
    if kind == "x-recent-history":
        arguments["x-recent-history-length"] = 3
    topology.exchanges.append(Exchange(name, kind, table(arguments), auto_delete=dice.random() < 0.2))
    if kind == "x-local-random":  # it takes no other type
        queues = [queue.name for queue in topology.queues if queue.name in queues and b"quorum" not in queue.arguments]
    count = 1 if "random" in kind else 3  # a choice among several could not be compared
    for queue in dice.sample(queues, count):
        for _ in range(2 if kind in ("direct", "topic", "headers") else 1):
            binding = Binding(name, queue, *_binding_terms(dice, kind))
            topology.bindings += [binding] * (binding not in topology.bindings)


def _binding_terms(dice, kind):
    if kind == "headers":
        terms = {name: HEADERS[name] for name in dice.sample(sorted(HEADERS), dice.choice([1, 2]))}
        return "", table({"x-match": dice.choice(["all", "any"]), **terms})
    if kind == "x-jms-topic":
        return dice.choice(KEYS), table(
            {"rjms_erlang_selector": dice.choice(["true.", "{'is_null',{'ident',<<\"h2\">>}}."])}
        )
    keys = {"direct": KEYS, "topic": ["order.*", "#.paid", "größe.#", "#"], "x-consistent-hash": ["1", "2", "5"]}
    own = {"note": dice.choice(VALUES)} if dice.random() < 0.3 else {}
    return dice.choice(keys.get(kind, [""])), table(own)


def _policy(dice, queues, priority, version):
    choices = [{"max-length": 20}, {"dead-letter-exchange": DEAD_LETTERS}, {"message-ttl": 3_600_000}]
    choices += [{"max-length": 10, "overflow": "reject-publish"}, {"queue-version": 2}]
    choices += [{"queue-mode": "lazy"}] * is_older(version, "4.3")
    choices += [{"ha-mode": "all"}] * is_older(version, "4.0")
    definition = {key: value for choice in dice.sample(choices, 2) for key, value in choice.items()}
    pattern = "^(" + "|".join(dice.sample(queues, 3)) + ")$"
    kind = dice.choice(["queues", "classic_queues", "all"])
    return {"pattern": pattern, "definition": definition, "priority": priority, "apply-to": kind}


def traffic(seed, phase, topology, count=90):
    """The body of each message is its own."""
    dice = random.Random(f"{seed} {phase}")
    exchanges = [exchange.name for exchange in topology.exchanges if exchange.name.startswith("the-")]
    exchanges += ["", "", "amq.topic", "amq.fanout", "the-headers", "the-x-consistent-hash"]
    for number in range(count):
        exchange = dice.choice(exchanges)
        key = dice.choice(KEYS if exchange else topology.work_queues)
        body = f"{phase} {number} ".encode() + dice.randbytes(dice.choice([0, 20, 2000]))
        yield RawMessage(exchange.encode(), key.encode(), _properties(dice, topology, exchange), body)


def _properties(dice, topology, exchange):
    headers = {name: HEADERS[name] for name in dice.sample(sorted(HEADERS), dice.randrange(9))}
    if exchange == "amq.fanout":  # a decimal crashes the channel that writes it to a stream
        headers = {name: value for name, value in headers.items() if value[0] != b"D"}
    if "h0" in headers:  # a binding with the void value asks only that this one exists
        headers["h0"] = dice.choice(VALUES[:4])
    if exchange in ("", "the-direct") and dice.random() < 0.2:
        other = dice.choice(KEYS if exchange else topology.work_queues)
        headers[dice.choice(["CC", "BCC"])] = (b"A", join_field(None, b"S", other.encode()))
    optional = {
        "content_type": b"application/octet-stream",
        "priority": bytes([dice.randrange(10)]),
        "correlation_id": dice.randbytes(4).hex().encode(),
        "reply_to": b"answers",
        "expiration": b"3600000",
        "timestamp": (1700000000).to_bytes(8),
        "user_id": USER.encode(),
        "app_id": "größe".encode(),
    }
    properties = {name: value for name, value in optional.items() if dice.random() < 0.3}
    properties["delivery_mode"] = dice.choice([b"\1", b"\2", b"\2"])
    return join_properties(properties | ({"headers": table(headers)} if headers else {}))
