"""Channels and queues on a real broker."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pika

from tests.support.broker_rig import Rig

USER = (
    'rabbit_vhost:add(<<"/fog">>, <<"t">>),'
    ' rabbit_auth_backend_internal:add_user(<<"tester">>, <<"canary">>, <<"t">>),'
    ' rabbit_auth_backend_internal:set_permissions(<<"tester">>, <<"/fog">>, <<".*">>, <<".*">>, <<".*">>, <<"t">>).'
)


@contextmanager
def channel(rig: Rig) -> Iterator[Any]:
    credentials = pika.PlainCredentials("tester", "canary")
    where = pika.ConnectionParameters("127.0.0.1", rig.settings.amqp_port, "/fog", credentials, socket_timeout=10)
    connection = pika.BlockingConnection(where)
    try:
        made = connection.channel()
        made.confirm_delivery()
        yield made
    finally:
        if connection.is_open:
            connection.close()


def declare(on: Any, name: str, kind: str, arguments: dict[str, Any] | None = None) -> None:
    on.queue_declare(name, durable=True, arguments={"x-queue-type": kind, **(arguments or {})})
