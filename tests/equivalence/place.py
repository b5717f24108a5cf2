"""A virtual host on one broker, in which programs run one after the other."""

from contextlib import asynccontextmanager

from pika import spec

from tests.equivalence.wire import Connection

FENCE = "fence"


class Place:
    def __init__(self, broker, vhost, management):
        self.broker, self.vhost, self.management = broker, vhost, management
        self.fences = []  # a channel through each member

    async def await_log(self):
        """Returns once each member has written what its quorum queues were sent before.

        They share one write-ahead log, and even a `basic.get` from an empty quorum queue goes through it.
        """
        for channel in self.fences:
            await channel.call(spec.Basic.Get(queue=FENCE))

    async def queues(self, column):
        """Returns this column for each queue of a program, by its name."""
        answer = await self.management.get(f"queues/{self.vhost}?disable_stats=true&columns=name,{column}")
        return {row["name"]: row[column] for row in answer.raise_for_status().json() if row["name"] != FENCE}


@asynccontextmanager
async def new_place(broker, vhost, default_type):
    """Checks that a plain durable queue gets this type: two brokers that are alike would pass any comparison."""
    async with broker.management() as management:
        place, connections = Place(broker, vhost, management), []
        (await management.put(f"vhosts/{vhost}", json={})).raise_for_status()
        try:
            rights = dict.fromkeys(("configure", "write", "read"), ".*")
            (await management.put(f"permissions/{vhost}/{broker.user}", json=rights)).raise_for_status()
            for member in range(len(broker.amqp_ports)):
                connections.append(await Connection.open(broker, member, vhost))
                place.fences.append(await connections[-1].channel())
            await place.fences[0].call(spec.Queue.Declare(queue=FENCE, durable=True))
            fence = (await management.get(f"queues/{vhost}/{FENCE}?disable_stats=true")).raise_for_status().json()
            assert fence["type"] == default_type, f"a plain queue is {fence['type']}, and should be {default_type}"
            yield place
        finally:
            for connection in connections:
                await connection.close()
            await management.delete(f"vhosts/{vhost}")
