"""Thousands of AMQP clients in one process. They speak the protocol directly, to leave the processor to the brokers.

`python -m` runs them, and prints their counts as a line of JSON five times a second.
"""

import asyncio
import json
import os
import random
import resource
import struct
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from urllib.parse import urlencode

import pika
from pika import frame, spec

from rmqcluster.base.retry import Retry

LOGIN_SECONDS = 15.0  # as in pika
RETRY_SECONDS = 1.0
REPORT_SECONDS = 0.2
IN_FLIGHT = 200
BODY_BYTES = 100
PROJECT = Path(__file__).parents[2]


class Crowd:
    def __init__(self, lines, pid):
        self.pid = pid
        self.counts = Counter()  # `served` now; `failures`, `disconnections`, `confirms` and `milliseconds` so far
        self.began = json.loads(next(lines))
        threading.Thread(target=self._follow, args=(lines,), daemon=True).start()

    def _follow(self, lines):
        for line in lines:
            self.counts = Counter(json.loads(line))

    def is_served(self, count, seconds):
        """Wait at most so long until so many clients are served at the same time."""
        return not Retry(seconds, REPORT_SECONDS / 2).until_gone(lambda: self.counts["served"] < count)


def tls_query(ca):
    """The query of an `amqps` URL with which pika trusts this file."""
    return urlencode({"ssl_options": {"ca_certs": str(ca)}})


@contextmanager
def rushing(urls, count, *, are_spread=True):
    """All connect at once, and consume from an exclusive queue that they bind. After a failure each tries the next URL.

    Unless they `are_spread`, all begin with the first URL.
    """
    with _program({"urls": urls, "count": count, "are_spread": are_spread}) as crowd:
        yield crowd


@contextmanager
def flooding(urls, queues, body_bytes=BODY_BYTES, *, are_consumed=True):
    """Each of these quorum queues gets a publisher that sends as fast as the brokers confirm, and maybe a consumer."""
    with _program({"urls": urls, "queues": queues, "body_bytes": body_bytes, "are_consumed": are_consumed}) as crowd:
        yield crowd


@contextmanager
def _program(settings):
    argv = [sys.executable, "-m", __name__]
    environment = {**os.environ, "SETTINGS": json.dumps(settings)}
    with subprocess.Popen(argv, env=environment, cwd=PROJECT, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Crowd(process.stdout, process.pid)
        finally:
            process.kill()


class Link:
    """A connection with one channel, and without heartbeats."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    async def log_in(self, server):
        self.writer.write(frame.ProtocolHeader().marshal())
        await self.receive()
        secret = f"\0{server.credentials.username}\0{server.credentials.password}"
        tuning = await self.call(spec.Connection.StartOk({}, "PLAIN", secret), channel=0)
        self.send(spec.Connection.TuneOk(tuning.channel_max, tuning.frame_max, 0), channel=0)
        await self.call(spec.Connection.Open(server.virtual_host), channel=0)

    def send(self, method, channel=1):
        self.writer.write(frame.Method(channel, method).marshal())

    async def call(self, method, channel=1):
        self.send(method, channel)
        return await self.receive()

    async def receive(self):
        """Return the next method. Raises ConnectionError if that closes the channel or the connection."""
        while True:
            head = await self.reader.readexactly(7)
            kind, _, size = struct.unpack("!BHI", head)
            rest = await self.reader.readexactly(size + 1)
            if kind == spec.FRAME_METHOD:
                method = frame.decode_frame(head + rest)[1].method
                if isinstance(method, spec.Connection.Close | spec.Channel.Close):
                    raise ConnectionError(method.reply_text)
                return method


async def _keep_connected(servers, counts, work, *arguments):
    for server in servers:
        link = None
        try:
            async with asyncio.timeout(LOGIN_SECONDS):
                context = server.ssl_options and server.ssl_options.context
                link = Link(*await asyncio.open_connection(server.host, server.port, ssl=context))
                await link.log_in(server)
            await link.call(spec.Channel.Open())
            await work(link, counts, *arguments)
        except (OSError, EOFError):
            counts["failures"] += 1
        if link is not None:
            link.writer.close()
        await asyncio.sleep(RETRY_SECONDS)


@contextmanager
def _served(counts):
    counts["served"] += 1
    try:
        yield
    finally:
        counts["served"] -= 1
        counts["disconnections"] += 1


async def _subscribe(link, counts):
    queue = (await link.call(spec.Queue.Declare(exclusive=True))).queue
    await link.call(spec.Queue.Bind(queue=queue, exchange="amq.fanout"))
    await _consume(link, counts, queue)


async def _consume(link, counts, queue):
    await link.call(spec.Basic.Consume(queue=queue, no_ack=True))
    with _served(counts):
        while await link.reader.read(2**20):
            pass


async def _publish(link, counts, queue, body_bytes):
    await link.call(spec.Confirm.Select())
    properties = frame.Header(1, body_bytes, spec.BasicProperties(delivery_mode=2))
    frames = (frame.Method(1, spec.Basic.Publish(routing_key=queue)), properties, frame.Body(1, bytes(body_bytes)))
    message = b"".join(part.marshal() for part in frames)
    link.writer.write(IN_FLIGHT * message)
    confirmed = 0
    with _served(counts):
        while True:
            answer = await link.receive()
            more = max(0, answer.delivery_tag - confirmed)
            confirmed += more
            counts["confirms"] += more * isinstance(answer, spec.Basic.Ack)
            link.writer.write(more * message)


async def _main(settings):
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    servers = [pika.URLParameters(url) for url in settings["urls"]]
    jobs = settings.get("count", 0) * [(_subscribe,)]
    jobs += [(_consume, queue) for queue in settings.get("queues", ()) if settings["are_consumed"]]
    jobs += [(_publish, queue, settings["body_bytes"]) for queue in settings.get("queues", ())]
    counts = Counter()
    began = time.monotonic()
    print(began, flush=True)
    async with asyncio.TaskGroup() as clients:
        for number, job in enumerate(jobs):
            order = random.sample(servers, len(servers))
            first = servers[number % len(servers) if settings.get("are_spread", True) else 0]
            order.sort(key=lambda server, first=first: server is not first)
            clients.create_task(_keep_connected(cycle(order), counts, *job))
        while True:
            counts["milliseconds"] = round(1000 * (time.monotonic() - began))
            print(json.dumps(counts), flush=True)
            await asyncio.sleep(REPORT_SECONDS)


if __name__ == "__main__":
    asyncio.run(_main(json.loads(os.environ["SETTINGS"])))
