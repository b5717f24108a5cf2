"""A topic, in a plain reconnect loop."""

import time

import common
import stomp


class Listener(stomp.ConnectionListener):
    def on_message(self, frame):
        common.received(frame.body)


def work():
    connection = stomp.Connection([(common.HOST, common.PORT)], vhost=common.VHOST)
    connection.set_listener("", Listener())
    connection.connect(common.USER, common.PASSWORD, wait=True)
    if common.PUBLISHES:
        for body in common.messages():
            connection.send("/topic/stomp", body)
    connection.subscribe("/topic/stomp", id=1)
    while connection.is_connected():
        time.sleep(0.2)


common.again_and_again(work)
