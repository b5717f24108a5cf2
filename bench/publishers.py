"""`python -m bench.publishers LIBRARY`: publishes with confirms and default settings, and prints the time of each.

`URLS` lists the servers, and `SSL_CERT_FILE` names their CA. A library that takes one address gets a name that resolves
to all of them, in that order.
"""

import asyncio
import importlib
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

QUEUE = "pauses"  # also its topic for MQTT
BETWEEN_SECONDS = 0.02
ANY_MEMBER = "members.invalid"


def _confirmed() -> None:
    print(time.monotonic(), flush=True)
    time.sleep(BETWEEN_SECONDS)


def _ours(urls: list[str]) -> None:
    from rmqcluster.client import NotConfirmed, Publisher, Server, Servers

    servers = [
        Server(url.hostname or "", url.port or 0, url.username or "", url.password or "", url.path[1:], tls=True)
        for url in map(urlsplit, urls)
    ]
    chosen = Servers(servers[:1])
    with Publisher(chosen) as publisher:
        while True:
            with suppress(NotConfirmed):
                publisher.publish("", QUEUE, b"").result()
                chosen.set(servers)
                _confirmed()


def _pika(urls: list[str]) -> None:
    import pika

    while True:
        with suppress(Exception), pika.BlockingConnection([pika.URLParameters(url) for url in urls]) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            while True:
                channel.basic_publish("", QUEUE, b"")
                _confirmed()
        time.sleep(BETWEEN_SECONDS)


def _kombu(urls: list[str]) -> None:
    kombu = importlib.import_module("kombu")
    producer = kombu.Connection(";".join(urls), transport_options={"confirm_publish": True}).Producer()
    while True:
        producer.publish(b"", exchange="", routing_key=QUEUE, retry=True)
        _confirmed()


def _aio_pika(urls: list[str]) -> None:
    import aio_pika

    async def publish() -> None:
        connection = await aio_pika.connect_robust(urls[0].replace(f"@{urlsplit(urls[0]).hostname}", f"@{ANY_MEMBER}"))
        exchange = (await connection.channel()).default_exchange
        while True:
            try:
                await exchange.publish(aio_pika.Message(b""), QUEUE)
                _confirmed()
            except (aio_pika.exceptions.AMQPError, RuntimeError, OSError):
                await asyncio.sleep(BETWEEN_SECONDS)

    _resolve_to(urls)
    asyncio.run(publish())


def _paho(urls: list[str]) -> None:
    paho = importlib.import_module("paho.mqtt.client")
    _resolve_to(urls)
    url = urlsplit(urls[0])
    acknowledged = threading.Semaphore(0)
    client = paho.Client(paho.CallbackAPIVersion.VERSION2)
    client.username_pw_set(f"{url.path[1:]}:{url.username}", url.password)
    client.on_publish = lambda *_: acknowledged.release()
    client.tls_set()
    client.connect(ANY_MEMBER, url.port)
    client.loop_start()
    while True:
        client.publish(QUEUE, b"", qos=1)
        acknowledged.acquire()
        _confirmed()


def _resolve_to(urls: list[str]) -> None:
    answers: Any = [
        (socket.AF_INET, socket.SOCK_STREAM, 0, "", (url.hostname, url.port)) for url in map(urlsplit, urls)
    ]
    socket.getaddrinfo = lambda *_, **__: answers


OURS = "`rmqcluster.client`"
PAHO = "paho-mqtt"
LIBRARIES: dict[str, Callable[[list[str]], None]] = {
    OURS: _ours,
    "pika": _pika,
    "kombu": _kombu,
    "aio-pika": _aio_pika,
    PAHO: _paho,
}

if __name__ == "__main__":
    LIBRARIES[sys.argv[1]](os.environ["URLS"].split())
