"""An ordinary application, run in a container. `publish` prints each confirmed number, `receive` each that it gets."""

import itertools
import os
import sys
import time

import pika
from pika.adapters.blocking_connection import BlockingChannel


def connect() -> BlockingChannel:
    channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
    channel.confirm_delivery()
    channel.queue_declare("numbers", durable=True)
    return channel


def publish() -> None:
    channel = connect()  # no retry: the page says that an application can log in by now
    for number in itertools.count():
        time.sleep(0.1)
        try:
            channel = channel if channel.is_open else connect()
            channel.basic_publish("", "numbers", str(number).encode(), mandatory=True)
        except (pika.exceptions.AMQPError, OSError) as error:
            print(repr(error), file=sys.stderr)
        else:
            print(number, flush=True)


def receive() -> None:
    channel = connect()
    while body := channel.basic_get("numbers", auto_ack=True)[2]:
        print(body.decode())


if __name__ == "__main__":
    {"publish": publish, "receive": receive}[sys.argv[1]]()
