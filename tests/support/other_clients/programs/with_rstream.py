"""A stream, in a plain reconnect loop."""

import asyncio

import common
from rstream import Consumer, Producer

LOGIN = {"username": common.USER, "password": common.PASSWORD, "vhost": common.VHOST}


async def work():
    if common.PUBLISHES:
        producer = Producer(common.HOST, common.PORT, **LOGIN)
        await producer.start()
        while True:
            await producer.send_wait("rstream", common.message().encode())
            await asyncio.sleep(common.pause_seconds())
    closed = asyncio.Event()
    consumer = Consumer(common.HOST, common.PORT, on_close_handler=lambda _: closed.set(), **LOGIN)
    await consumer.start()
    await consumer.subscribe("rstream", lambda body, _: common.received(bytes(body)))
    await closed.wait()


common.again_and_again(lambda: asyncio.run(work()))
