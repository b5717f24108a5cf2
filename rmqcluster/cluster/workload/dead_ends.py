"""Says why a queue's dead letters do not arrive, and what to do about it."""

import json
from collections.abc import Iterator, Mapping

from rmqcluster.base.commands import with_names
from rmqcluster.cluster.core.workload.report import RemedyStep
from rmqcluster.cluster.core.workload.sample import DeadEnd, DeadEndCause, QueueSample, Sample
from rmqcluster.cluster.workload import remedies, words

KEEP_THE_STRATEGY = RemedyStep(
    "RabbitMQ then forwards them by itself, within 6 minutes. Until then, keep the queue's dead-letter-strategy and "
    "overflow, and do not remove its dead-letter-exchange: that would delete them"
)
_NEW_EXCHANGE = {"type": "topic", "durable": True, "auto_delete": False, "internal": False, "arguments": {}}


def reason(dead_end: DeadEnd) -> str:
    """Describe the dead end in a clause."""
    exchange = words.name(dead_end.exchange)
    target = words.name(dead_end.target)
    keys = " or ".join(map(words.name, dead_end.keys))
    if dead_end.exchange:
        no_route = f"the exchange {exchange} routes {f'the key {keys}' if keys else 'them'} to no queue"
    else:
        no_route = f"there is no queue {keys}, to which the default exchange would route them"
    return {
        DeadEndCause.NO_EXCHANGE: f"the exchange {exchange} does not exist",
        DeadEndCause.NO_ROUTE: no_route,
        DeadEndCause.CYCLE: f"their route through the queue {target} is a cycle, which only rejected messages may take",
        DeadEndCause.FULL: f"the queue {target} is full, and refuses them",
        DeadEndCause.DROPS_HEAD: f"the queue {target} is full, and deletes its oldest message for each",
        DeadEndCause.UNAVAILABLE: f"the queue {target} is unavailable",
        DeadEndCause.UNKNOWN: "RabbitMQ's process that forwards them is silent, as when it waits for a target",
    }[dead_end.cause]


def remedy(sample: Sample, queue: QueueSample, dead_end: DeadEnd) -> Iterator[RemedyStep]:
    """Yield the steps after which the queue's dead letters arrive."""
    match dead_end.cause:
        case DeadEndCause.NO_EXCHANGE | DeadEndCause.NO_ROUTE if dead_end.exchange:
            yield from _bind_a_queue(queue, dead_end)
        case DeadEndCause.NO_ROUTE:
            for key in dead_end.keys:
                text = 'Declare that queue as its application does, or add this row to "queues" in definitions.json'
                yield RemedyStep(text, row=_queue_row(queue.vhost, key))
        case DeadEndCause.CYCLE:
            yield from _break_the_cycle(sample, queue, dead_end)
        case DeadEndCause.FULL | DeadEndCause.DROPS_HEAD:
            export = with_names("messages export --remove", dead_end.target, "dead-letters.jsonl", vhost=queue.vhost)
            text = (
                f"Consume the queue {words.name(dead_end.target)}, or raise its limit. To move its messages to a file"
            )
            yield RemedyStep(text, export)
        case DeadEndCause.UNAVAILABLE:
            yield RemedyStep("Bring back the members of that queue. To see which are away", "queues --problems")
        case _:
            yield RemedyStep("Look for a target that is unavailable", "queues --problems")
            yield RemedyStep("If there is none, the brokers' log may say why", "logs")


def restore_strategy(sample: Sample, queue: QueueSample) -> RemedyStep:
    """Return the step that puts at-least-once into effect for a queue that has fallen back from it."""
    if queue.fixed_overflow:
        return RemedyStep(
            'To have it keep them until they arrive, set "overflow": "reject-publish" in its operator policy'
        )
    text = (
        'To have it keep them until they arrive, add this row to "policies". At a length limit it then refuses '
        "publishers, and those that ask for no confirms lose their messages"
    )
    return RemedyStep(text, row=remedies.policy_row(sample, queue, {"overflow": "reject-publish"}))


def _bind_a_queue(queue: QueueSample, dead_end: DeadEnd) -> Iterator[RemedyStep]:
    """Yield the rows that bind a new queue to the dead-letter exchange, for the keys that have no route."""
    declaration, policy_keys = remedies.dead_letter_queue(queue)
    name = policy_keys["dead-letter-routing-key"]
    exchange: Mapping[str, object] = dead_end.declaration or _NEW_EXCHANGE
    yield RemedyStep(f"Restore their receiver, or give them a new one. {declaration.text}", row=declaration.row)
    if not dead_end.exchange.startswith("amq."):  # these are built in
        text = 'Add this row to "exchanges", unless the file has that exchange'
        if not dead_end.declaration:
            text = 'Add this row to "exchanges". If an application declares that exchange, use its type and bindings'
        yield RemedyStep(text, row=json.dumps({"vhost": queue.vhost, "name": dead_end.exchange, **exchange}))
    binding = {"vhost": queue.vhost, "source": dead_end.exchange, "destination": name, "destination_type": "queue"}
    keys = dead_end.keys if exchange["type"] in ("direct", "topic") else ()
    text = 'Add this row to "bindings"'
    if not keys and exchange["type"] not in ("topic", "fanout", "headers"):
        keys = ("KEY",)
        text += ", once for each KEY that its messages have"
    for key in keys or ("#",):
        yield RemedyStep(text, row=json.dumps({**binding, "routing_key": key, "arguments": {}}))


def _break_the_cycle(sample: Sample, queue: QueueSample, dead_end: DeadEnd) -> Iterator[RemedyStep]:
    """Yield the steps that send the dead letters to a new queue, as far as the queue's arguments allow."""
    if not dead_end.is_key_fixed and not (dead_end.is_exchange_fixed and dead_end.exchange):
        declaration, policy_keys = remedies.dead_letter_queue(queue)
        yield declaration
        text = 'To send all its dead letters there, add this row to "policies"'
        yield RemedyStep(text, row=remedies.policy_row(sample, queue, policy_keys))
    elif dead_end.exchange:
        yield from _bind_a_queue(queue, dead_end)
        yield RemedyStep(
            "Remove the binding that closes the cycle, unless publishers need it. While it exists, a queue with "
            "at-least-once also keeps the dead letters that have arrived"
        )
    else:
        yield RemedyStep(
            "The queue's own arguments set this route. Have its application use a new queue with another "
            "x-dead-letter-routing-key, or break the cycle at another of its queues"
        )


def _queue_row(vhost: str, name: str) -> str:
    arguments = {"x-queue-type": "quorum"}
    return json.dumps({"vhost": vhost, "name": name, "durable": True, "auto_delete": False, "arguments": arguments})
