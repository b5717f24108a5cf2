"""A worker, and a publisher that sends the next task after an error."""

import logging
import signal

import common
import dramatiq
from dramatiq.brokers.rabbitmq import RabbitmqBroker

logging.basicConfig()
broker = RabbitmqBroker(url=common.URL)
dramatiq.set_broker(broker)
receive = dramatiq.actor(common.received)


def publish():
    for body in common.messages():
        receive.send(body)


if common.PUBLISHES:
    common.again_and_again(publish)
dramatiq.Worker(broker).start()
signal.pause()
