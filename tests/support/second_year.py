"""What a member has to keep when it moves, and the application that arrives afterwards."""

import hashlib
from contextlib import closing, contextmanager

import pika

from tests.support.other_protocols import MQTT_ACCEPTED, mqtt_login
from tests.support.redeclared import OLD, assert_holds, fill

PLUGINS = "[rabbitmq_management,rabbitmq_mqtt].\n"
APPLICATION = {"MQ_APP2_USER": "blog", "MQ_APP2_VHOST": "blog", "MQ_APP2_PASS": "a-password-for-the-blog"}
KINDS = ("classic", "quorum", "stream")
BULK = [hashlib.sha256(b"%d" % number).digest() * 2**15 for number in range(100)]  # takes a while to copy
RETAINED = b"\0\5roomsretained"


@contextmanager
def channel(address, password, user="admin", vhost="/fog"):
    login = pika.PlainCredentials(user, password)
    with pika.BlockingConnection(pika.ConnectionParameters(*address, vhost, login)) as connection:
        confirmed = connection.channel()
        confirmed.confirm_delivery()
        yield confirmed


def leave_belongings(address, mqtt_address, password):
    """Fill a queue of each kind through one member, and retain a message there. Only it has the classic queues."""
    with channel(address, password) as on:
        for kind in KINDS:
            fill(on, kind, OLD, kind)
        fill(on, "bulk", BULK, "classic")
    with _mqtt(mqtt_address, password) as peer:
        peer.send(bytes([0x31, len(RETAINED)]) + RETAINED)
    _assert_retained(mqtt_address, password)


def assert_belongings(addresses, mqtt_address, password):
    """Read each queue through every member, and the retained message through the one that had it."""
    for address in addresses:
        for kind in KINDS:
            with channel(address, password) as on:
                assert_holds(on, kind, OLD, kind)
    with channel(addresses[-1], password) as on:
        assert_holds(on, "bulk", BULK, "classic")
    _assert_retained(mqtt_address, password)


def assert_application_works(addresses):
    for number, address in enumerate(addresses):
        with channel(address, APPLICATION["MQ_APP2_PASS"], "blog", "blog") as on:
            fill(on, f"posts{number}", [b"hello"])
            assert_holds(on, f"posts{number}", [b"hello"])


def _assert_retained(address, password):
    with _mqtt(address, password) as peer:
        peer.ask(b"\x82\x0a\0\1\0\5rooms\0", RETAINED)


@contextmanager
def _mqtt(address, password):
    host, port = address
    with closing(mqtt_login(port, "/fog", "admin", password, host=host)) as peer:
        peer.expect(MQTT_ACCEPTED)
        yield peer
