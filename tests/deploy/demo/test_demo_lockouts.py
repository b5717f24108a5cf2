"""Settings that concern logins, listeners, limits and alarms, rolled out on a real demo with its proxy.

LOCKOUT_SEEDS=3-9 runs other seeds. Each seed has the setting with its number, so the first ones cover them all.
The judge is a real client, whose message has to be confirmed and delivered through every member and the proxy.
"""

import os
import random

import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.demo import proxy
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.deploy.demo.login_rig import is_usable
from tests.support.clusters.typed_demo import COMMAND_SECONDS, typed_demo

pytestmark = [
    pytest.mark.broker,
    pytest.mark.slow,
    pytest.mark.timeout(2 * COMMAND_SECONDS),
    pytest.mark.skipif(not proxy.is_installed(), reason="HAProxy is not installed"),
]
SETTINGS = (
    "proxy_protocol = true",
    "ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true",
    "listeners.tcp.default = {host}:{port}",
    "connection_max = 0",
    "connection_max = 500",
    "max_message_size = {message_bytes}",
    "channel_max = {channels}",
    "vm_memory_high_watermark.absolute = {memory}",
    "disk_free_limit.absolute = {disk}",
    "channel_max_per_node = {channels}",
    "cluster_queue_limit = {queues}",
    "auth_backends.1 = rabbit_auth_backend_dummy",
    "auth_mechanisms.1 = AMQPLAIN",
    "listeners.tcp = none",
    "frame_max = 1024",
    "auth_mechanisms.1 = EXTERNAL",
    "handshake_timeout = 0",
    "loopback_users.app1 = true",
)
# Each has values that stop clients, and one that does not.
VALUES = {
    "message_bytes": (1, 128, 2048, 65536),
    "channels": (1, 64),
    "memory": ("1MB", "10MB", "2GB"),
    "disk": ("900000GB", "50MB"),
    "queues": (1, 1000),
}
HARMLESS = ("tcp_listen_options.sndbuf = 65536", "handshake_timeout = 20000", "reverse_dns_lookups = false")


def seeds():
    first, _, last = os.environ.get("LOCKOUT_SEEDS", "0-8").partition("-")
    return range(int(first), int(last or first) + 1)


def chosen_lines(seed, port):
    dice = random.Random(seed)
    settings = [*dice.sample(HARMLESS, dice.randrange(3)), SETTINGS[seed % len(SETTINGS)]]
    settings += dice.sample(SETTINGS, 1) if seed >= len(SETTINGS) else []
    values = {name: dice.choice(choices) for name, choices in VALUES.items()}
    lines = "\n".join(settings).format(host=HOST, port=port, **values).splitlines()
    return {line.partition(" ")[0]: line for line in lines}


@pytest.fixture(scope="module")
def demo():
    with typed_demo(3, mode=TlsMode.BOTH) as running:
        yield running


def serving(state):
    return [
        node.number
        for node in state.nodes
        if is_usable(state, node.amqp_port) and is_usable(state, node.amqps_port, is_tls=True)
    ]


@pytest.mark.proves("N6")
@pytest.mark.parametrize("seed", seeds())
def test_up_stops_at_the_first_member_or_ends_with_a_usable_cluster(demo, seed):
    lines = chosen_lines(seed, free_ports(1, demo.state.ports())[0])
    brokers = demo.brokers()
    with demo.edited("rabbitmq.conf", lambda text: "\n".join([text, *lines.values(), ""])):
        with demo.running("--demo", "up", "--yes") as (command, output):
            command.wait(COMMAND_SECONDS)
        state = demo.state
        assert is_usable(state, state.proxy_ports["amqp"])
        assert is_usable(state, state.proxy_ports["amqps"], is_tls=True)
        assert serving(state) == [1, 2, 3]
        if command.returncode:
            assert sum(before == now for before, now in zip(brokers, demo.brokers(), strict=True)) >= 2
            failure = output().partition("rmqcluster: ")[2]
            assert any(key in failure for key in lines)
            assert "was rolled back, and serves again" in failure or "nothing was changed" in failure
