"""Publish and subscribe with an auto-delete queue. A publisher goes on only once its message is confirmed."""

import asyncio
import traceback

import aio_pika
import common


async def on_message(message):
    common.received(message.body)


async def main():
    connection = await aio_pika.connect_robust(common.URL)
    channel = await connection.channel()
    exchange = await channel.declare_exchange("aio_pika", "fanout")
    body = common.message()
    while common.PUBLISHES:
        try:
            await exchange.publish(aio_pika.Message(body.encode()), "")
            body = common.message()
        except Exception:
            traceback.print_exc(limit=1)
        await asyncio.sleep(common.pause_seconds())
    queue = await channel.declare_queue(f"aio_pika.{common.NAME}", auto_delete=True)
    await queue.bind(exchange)
    await queue.consume(on_message, no_ack=True)
    await asyncio.Future()


asyncio.run(main())
