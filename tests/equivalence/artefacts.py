"""Recognizes what looks like a loss or a difference, but comes from the way in which the judge counts and waits."""

from tests.equivalence.flows import fails_only_alone, transaction_of
from tests.equivalence.observations import Aspect, compare
from tests.equivalence.scene import LIMITS
from tests.equivalence.steps import SHORT_TTL_MS, Publish, Settle


def _may_refuse(queue, scene):
    return any(overflow != "drop-head" for overflow in scene.values_of(queue, "overflow"))


def _present_targets(step, scene):
    """A queue that was deleted before this step has lost its bindings."""
    bound = set()
    for one in scene.steps[: scene.steps.index(step)]:
        if one.title == "Queue.Bind":
            bound.add(one.values["queue"])
        elif one.title == "Queue.Delete" and one.values.keys() <= {"queue", "nowait"}:
            bound.discard(one.values["queue"])
    return bound if step.exchange else scene.targets(step)


def bystanders(scene):
    """Returns the messages of a commit that fails only on RabbitMQ alone, but for no quorum or refusing queue.

    Their publisher is told of the failure. They have been routed nevertheless, in the same way on both brokers.
    """
    steps = [step for step in transaction_of(scene) if isinstance(step, Publish)] if fails_only_alone(scene) else []
    return {
        f"{step.name}.{number}"
        for step in steps
        if not any(queue in scene.queues or _may_refuse(queue, scene) for queue in _present_targets(step, scene))
        for number in range(1, step.count + 1)
    }


def races_in_cycle(scene):
    """Tells whether two classic queues with limits pass dead letters back and forth, so that either may be faster."""
    queues = {one.subject for one in compare(scene.alone, scene.ours) if one.parts_ways}
    return bool(queues) and all(
        scene.is_in_cycle(queue)
        and scene.downstream(queue).isdisjoint(scene.queues)
        and scene.values_of(queue, "max-length")
        for queue in queues
    )


def races_in_commit(scene):
    """Tells whether a commit has given a classic queue both messages and a consumer's credit, so that either is first.

    Its consumers have then got as many messages on both brokers, but its limit or TTL has spared others.
    """
    differences, steps = [one for one in compare(scene.alone, scene.ours) if one.parts_ways], transaction_of(scene)
    targets = {queue for step in steps if isinstance(step, Publish) for queue in scene.targets(step)}
    dropping = {
        queue
        for queue in targets - scene.queues.keys()
        if any(scene.values_of(queue, key) for key in (*LIMITS, "message-ttl"))
    }
    return (
        bool(differences)
        and any(isinstance(step, Settle) for step in steps)
        and all(one.aspect == Aspect.DELIVERED and one.subject in dropping for one in differences)
        and all(_shares(one.alone) == _shares(one.ours) for one in differences)
    )


def _shares(deliveries):
    return {consumer: len(got) for consumer, got in deliveries.items()}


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
