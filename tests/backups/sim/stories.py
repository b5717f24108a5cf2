"""What the single stories in the simulated world begin with."""

from tests.backups.sim.world import EVERY_SECONDS

MINUTE = EVERY_SECONDS
UNDO = {"queues": ("orders",)}


def waiting(cluster):
    return [entry.record for entry in cluster.queues["orders"].ready]


def begin(world, count):
    """Makes the first point, of so many orders, and returns them."""
    world.shop.publish("orders", count)
    world.start()
    world.run(1)
    return waiting(world.shop)


def second_batch(world):
    """Makes a second point, whose orders are all others than those of the first, and returns them."""
    begin(world, 20)
    world.shop.consume("orders", 20)
    world.shop.publish("orders", 30)
    world.run(MINUTE)
    return waiting(world.shop)
