"""The queues that bring offers to the workers, and those that bring their words back."""

PRIORITIES = ("high", "normal", "low")
TIERS = ("small", "medium", "large")  # a worker takes tasks of its own tier and of all before it
OFFERS, WORDS, METRICS = "tasks.direct", "results.topic", "metrics.topic"  # exchanges
INBOX, DEAD = "scheduler.inbox", "dlq"


def routing_key(tier: str, priority: str) -> str:
    """Of offers in `tasks.direct`. Their queue has the same name behind `tasks.`."""
    if tier == TIERS[0]:
        return priority if priority == "normal" else f"{priority}_priority"
    return f"{tier}.{priority}"


def queues_of(tier: str) -> tuple[str, ...]:
    """All that a worker of this tier reads."""
    tiers = TIERS[: TIERS.index(tier) + 1]
    return tuple(f"tasks.{routing_key(one, priority)}" for priority in PRIORITIES for one in tiers)
