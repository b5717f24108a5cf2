"""MQTT 3.1.1 with QoS 1 and clean sessions. A publisher goes on only once its message is acknowledged."""

import threading

import common
from paho.mqtt.client import CallbackAPIVersion, Client

client = Client(CallbackAPIVersion.VERSION2)
client.username_pw_set(f"{common.VHOST}:{common.USER}", common.PASSWORD)
client.connect(common.HOST, common.PORT)
if common.PUBLISHES:
    acknowledged = threading.Semaphore(0)
    client.on_publish = lambda *_: acknowledged.release()
    client.loop_start()
    for body in common.messages():
        client.publish("paho", body, qos=1)
        acknowledged.acquire()
client.on_connect = lambda *_: client.subscribe("paho", qos=1)
client.on_message = lambda _client, _data, message: common.received(message.payload)
client.loop_forever()
