"""The names of the exchanges and queues that carry offers to the workers, and their messages back to the scheduler."""

PRIORITIES = ("high", "normal", "low")
TIERS = ("small", "medium", "large")  # a worker takes tasks of its own tier and of all smaller ones
OFFERS = "tasks.direct"  # the exchange for the scheduler's offers
WORDS = "results.topic"  # the exchange for all that workers tell the scheduler: claims, reports, results, releases
METRICS = "metrics.topic"  # the exchange for copies of the workers' reports
INBOX = "scheduler.inbox"  # the queue from which the leading scheduler reads the workers' messages
DEAD = "dlq"  # the dead-letter queue


def routing_key(tier: str, priority: str) -> str:
    """Return the routing key for offers of this tier and priority. Their queue is `tasks.` followed by that key."""
    if tier == TIERS[0]:
        return priority if priority == "normal" else f"{priority}_priority"
    return f"{tier}.{priority}"


def queues_of(tier: str) -> tuple[str, ...]:
    """Return the names of all queues that a worker of this tier consumes, those of high priority first."""
    tiers = TIERS[: TIERS.index(tier) + 1]
    return tuple(
        f"tasks.{routing_key(own_or_smaller, priority)}" for priority in PRIORITIES for own_or_smaller in tiers
    )
