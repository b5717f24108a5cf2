"""What a program's clients observe on one broker, and how two such observations differ."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from enum import StrEnum

ABSENT = "(absent)"


class Aspect(StrEnum):
    ANSWERS = "answers"  # by channel: the methods that it got in reply
    CLOSED = "closed"  # by channel or connection: the broker's codes
    PUBLISHED = "published"  # by message: its return, and its ack or nack
    DELIVERED = "delivered"  # by queue: which consumer got which messages
    CANCELLED = "cancelled"  # by consumer
    READY = "ready"  # by queue: its number of messages, or the code with which a passive declaration fails
    CONSUMERS = "consumers"  # by queue: their number
    TOLD_CONSUMERS = "consumers in declare-ok"  # by queue: the number that a declaration of the program was told
    TRAIT = "trait"  # by its name: a flag, property or header of a message that both brokers have delivered


@dataclass(frozen=True)
class Consumer:
    """A subscription, or the `basic.get` of a channel."""

    name: str
    queue: str
    no_ack: bool = False
    prefetch: int = 0
    priority: int = 0
    is_get: bool = False


@dataclass(frozen=True)
class Delivery:
    message: str
    consumer: Consumer
    traits: dict
    held: int  # how many its consumer has not acknowledged, with this one

    def __repr__(self):
        return self.message + "'" * self.traits["redelivered"]


@dataclass
class Observation:
    """All that has happened during one step."""

    values: dict = field(default_factory=dict)  # by aspect and subject
    deliveries: dict = field(default_factory=lambda: defaultdict(dict))  # by queue, then by the consumer's name
    # The rest is not compared.
    error_texts: list = field(default_factory=list)
    held: Counter = field(default_factory=Counter)  # by consumer: the deliveries that it has not settled
    holders: Counter = field(default_factory=Counter)  # by queue: the gets and former consumers that hold a delivery
    settled_orphans: Counter = field(default_factory=Counter)  # by queue: deliveries that ended after its deletion
    ever_delivered: set = field(default_factory=set)  # pairs of a message and a queue, in all steps so far
    ever_closed: set = field(default_factory=set)  # the channels that the broker has closed, in all steps so far

    def add(self, aspect, subject, value):
        self.values[aspect, subject] = (*self.values.get((aspect, subject), ()), value)

    def add_delivery(self, delivery):
        self.ever_delivered.add((delivery.message, delivery.consumer.queue))
        self.deliveries[delivery.consumer.queue].setdefault(delivery.consumer.name, []).append(delivery)

    def outline(self):
        """Returns a copy of all that decides how the program goes on, which leaves out the traits."""
        names = {
            (Aspect.DELIVERED, queue): {name: [one.message for one in got] for name, got in consumers.items()}
            for queue, consumers in self.deliveries.items()
        }
        return self.values | names


@dataclass(frozen=True)
class Difference:
    aspect: Aspect
    subject: str
    alone: object
    ours: object
    delivery: Delivery | None = None  # for a trait: the message as RabbitMQ alone has delivered it

    @property
    def parts_ways(self):
        """Whether the brokers may be in different states now, so that later steps cannot be compared."""
        return self.aspect not in (Aspect.TRAIT, Aspect.CONSUMERS, Aspect.TOLD_CONSUMERS)


def compare(alone, ours):
    differences = []
    outline_alone, outline_ours = alone.outline(), ours.outline()
    for key in outline_alone | outline_ours:
        aspect, subject = key
        is_equal = outline_alone.get(key, ABSENT) == outline_ours.get(key, ABSENT)
        if aspect == Aspect.DELIVERED:
            both = alone.deliveries.get(subject, {}), ours.deliveries.get(subject, {})
            differences += _differences_of_traits(*both) if is_equal else [Difference(*key, *both)]
        elif not is_equal:
            differences.append(Difference(*key, outline_alone.get(key, ABSENT), outline_ours.get(key, ABSENT)))
    return differences


def _differences_of_traits(alone, ours):
    for consumer, deliveries in alone.items():
        for expected, got in zip(deliveries, ours[consumer], strict=True):
            for trait in expected.traits | got.traits:
                values = expected.traits.get(trait, ABSENT), got.traits.get(trait, ABSENT)
                if values[0] != values[1]:
                    yield Difference(Aspect.TRAIT, trait, *values, expected)


@dataclass
class Ledger:
    """What has become of the messages of a whole program. Each counter is by message."""

    published: Counter = field(default_factory=Counter)
    refused: Counter = field(default_factory=Counter)  # its publisher got a return, a nack or an error
    taken: Counter = field(default_factory=Counter)  # a consumer has acknowledged or discarded it
    orphans: Counter = field(default_factory=Counter)  # by queue: the deliveries that were held when it was deleted
    taken_from_successor: Counter = field(default_factory=Counter)  # by message and queue, after such a deletion

    def take(self, message, queue, source=None):
        """A dead letter has come from the queue `source`."""
        self.taken[message] += 1
        for one in {queue, source}:
            if self.orphans[one]:
                self.taken_from_successor[message, one] += 1

    def duplicates(self):
        """In place of an orphan, a classic queue may requeue or reject a message that its client still holds."""
        found = Counter()
        for (message, _), count in self.taken_from_successor.items():
            found[message] += max(0, count - self.published[message])
        return found


def lost_messages(alone, ours, bystanders=()):
    """Counts the messages that RabbitMQ alone has delivered or refused, and of which ours has done neither.

    The `bystanders` are messages that were only in a failed commit, without any queue refusing them.
    """
    taken = alone.taken - alone.duplicates()
    refused = Counter({name: count for name, count in alone.refused.items() if name not in bystanders})
    # A message that was both refused and dead-lettered counts once.
    expected = (taken + refused) & (alone.published | taken)
    missing = expected - ours.taken - ours.refused
    return Counter({name: count for name, count in missing.items() if ours.refused[name] < ours.published[name]})
