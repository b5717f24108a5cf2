"""Provokes a hold in the simulation, and follows its DO lines until the cluster is HEALTHY.

The commands come from the status. A scenario only supplies what is no command of ours, such as mounting a volume.
"""

from functools import partial

import pytest

from tests.sim.advice_rig import await_hold, follow

N1, N2, N3, NEW = "rabbit@n1", "rabbit@n2", "rabbit@n3", "rabbit@n4"
both_stores = pytest.mark.parametrize("version", ["3.10.8", "4.3.6"])


def ends(kind):
    """Declares the kind of hold that a test has to meet, and hands it the function that follows the advice."""
    return lambda test: pytest.mark.ci(pytest.mark.parametrize("heal", [partial(_heal, kind)], ids=[kind])(test))


def _heal(kind, world, by_hand=None, decline=()):
    await_hold(world, kind)
    return follow(world, by_hand, decline)


def kill(world, *nodes):
    for node in nodes:
        world.processes[node].kill()


def start(world, *nodes):
    for node in nodes:
        world.start(node)


def restart(world, *nodes):
    kill(world, *nodes)
    start(world, *nodes)


def mount(world, node, disk):
    kill(world, node)
    world.disks[node] = disk
    start(world, node)


def give_up_messages(world):
    """The operator agrees to lose what is on the disks that are given up."""
    for queue in world.clusters[0].queues.values():
        queue.destroyed = True


def verbs(steps):
    return [step.split()[0] for step in steps]


def damage(world, queues_of):
    """Each of these members loses segments of the given queues or, if there are none, its write-ahead log."""
    kill(world, *queues_of)
    for node, queues in queues_of.items():
        world.disks[node].db.shortened = True
        world.disks[node].db.broken = frozenset(queues)
    start(world, *queues_of)
