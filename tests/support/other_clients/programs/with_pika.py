"""Publish and subscribe with an exclusive queue, in a plain reconnect loop."""

import common
import pika


def work():
    with pika.BlockingConnection(pika.URLParameters(common.URL)) as connection:
        channel = connection.channel()
        channel.exchange_declare("pika", "fanout")
        if common.PUBLISHES:
            for body in common.messages():
                channel.basic_publish("pika", "", body)
        queue = channel.queue_declare(f"pika.{common.NAME}", exclusive=True).method.queue
        channel.queue_bind(queue, "pika")
        for _, _, body in channel.consume(queue, auto_ack=True):
            common.received(body)


common.again_and_again(work)
