"""A work queue. Without its one setting, FastStream asks for a classic queue."""

import asyncio
import traceback

import common
from faststream.rabbit import QueueType, RabbitBroker, RabbitQueue

broker = RabbitBroker(common.URL)
queue = RabbitQueue("faststream", queue_type=QueueType.QUORUM)


async def on_message(body: str):
    common.received(body)


async def main():
    if not common.PUBLISHES:
        broker.subscriber(queue)(on_message)
    await broker.start()
    while common.PUBLISHES:
        try:
            await broker.publish(common.message(), queue)
        except Exception:
            traceback.print_exc(limit=1)
        await asyncio.sleep(common.pause_seconds())
    await asyncio.Future()


asyncio.run(main())
