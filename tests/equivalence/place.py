"""A virtual host on one broker, in which programs run one after the other."""

from contextlib import asynccontextmanager, closing

from pika import spec

from tests.equivalence.management import Management
from tests.equivalence.wire import Connection

FENCE = "fence"


class Place:
    def __init__(self, broker, vhost, management):
        self.broker, self.vhost, self.management = broker, vhost, management
        self.fences = []  # a channel through each member, if there are quorum queues
        # Opening a connection costs as much as fifty methods, so a program takes over those of the one before.
        self.connections, self.probes = {}, {}

    async def await_log(self):
        """Returns once each member has written what its quorum queues were sent before.

        They share one write-ahead log, and even a `basic.get` from an empty quorum queue goes through it.
        """
        for channel in self.fences:
            await channel.call(spec.Basic.Get(queue=FENCE))

    async def queues(self, *columns):
        """Returns these columns for each queue of a program, by its name."""
        path = f"queues/{self.vhost}?disable_stats=true&columns=name,{','.join(columns)}"
        return {row["name"]: row for row in await self.management.require("GET", path) if row["name"] != FENCE}


@asynccontextmanager
async def new_place(broker, vhost, default_type):
    """Checks that a plain durable queue gets this type: two brokers that are alike would pass any comparison."""
    with closing(Management(broker)) as management:
        place, connections = Place(broker, vhost, management), []
        await management.require("PUT", f"vhosts/{vhost}", {})
        try:
            rights = dict.fromkeys(("configure", "write", "read"), ".*")
            await management.require("PUT", f"permissions/{vhost}/{broker.user}", rights)
            for member in range(len(broker.amqp_ports)):
                connections.append(await Connection.open(broker, member, vhost))
            channels = [await connection.channel() for connection in connections]
            await channels[0].call(spec.Queue.Declare(queue=FENCE, durable=True))
            fence = await management.require("GET", f"queues/{vhost}/{FENCE}?disable_stats=true")
            assert fence["type"] == default_type, f"a plain queue is {fence['type']}, and should be {default_type}"
            place.fences = channels if default_type == "quorum" else []
            yield place
        finally:
            for connection in [*connections, *place.connections.values()]:
                await connection.close()
            await management.request("DELETE", f"vhosts/{vhost}")
