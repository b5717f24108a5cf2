"""Recognizes what looks like a loss or a difference, but comes from the way in which the judge counts and waits."""

from tests.equivalence.flows import fails_only_alone, transaction_of
from tests.equivalence.steps import SHORT_TTL_MS, Publish


def _may_refuse(queue, scene):
    return any(overflow != "drop-head" for overflow in scene.values_of(queue, "overflow"))


def bystanders(scene):
    """Returns the messages of a commit that fails only on RabbitMQ alone, but for no quorum or refusing queue.

    Their publisher is told of the failure. They have been routed nevertheless, in the same way on both brokers.
    """
    steps = [step for step in transaction_of(scene) if isinstance(step, Publish)] if fails_only_alone(scene) else []
    return {
        f"{step.name}.{number}"
        for step in steps
        if not any(queue in scene.queues or _may_refuse(queue, scene) for queue in scene.targets(step))
        for number in range(1, step.count + 1)
    }


def races_with_ttl(scene, seconds):
    """Tells whether a burst has lasted so long that its first messages have expired, and made room for later ones.

    That is only asked of queues that are classic on both brokers.
    """
    step = scene.step
    if not isinstance(step, Publish) or step.count == 1 or seconds < SHORT_TTL_MS / 1000:
        return False
    targets = scene.targets(step)
    has_own_ttl = step.properties.get("expiration") == str(SHORT_TTL_MS)
    return targets.isdisjoint(scene.queues) and any(
        _may_refuse(queue, scene) and (has_own_ttl or SHORT_TTL_MS in scene.values_of(queue, "message-ttl"))
        for queue in targets
    )
