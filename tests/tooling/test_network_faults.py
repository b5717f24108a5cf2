"""The test network's faults hit the packets that they should, and end with their block."""

import shutil
import socket
import time
from contextlib import ExitStack, closing

import pytest

from tests.support.clusters.network import OUTSIDE, Network, why_impossible
from tests.support.common import PATIENCE_SECONDS
from tests.support.limping_faults import LARGE_PACKETS

pytestmark = pytest.mark.slow


@pytest.fixture
def network():
    if reason := why_impossible():
        pytest.skip(reason)
    with closing(Network(["a", "b"])) as built:
        yield built


@pytest.fixture
def connect(network):
    """Return a function that connects the machine `a` to another by TCP, and returns both ends."""

    def to(machine):
        with network.inside(machine):
            listener = sockets.enter_context(socket.create_server((network.address(machine), 0)))
        with network.inside("a"):
            sender = sockets.enter_context(socket.create_connection(listener.getsockname(), PATIENCE_SECONDS))
        receiver = sockets.enter_context(listener.accept()[0])
        receiver.settimeout(PATIENCE_SECONDS)
        return sender, receiver

    with ExitStack() as sockets:
        yield to


@pytest.mark.skipif(not shutil.which("iptables"), reason="needs iptables")
@pytest.mark.parametrize("machine", ["b", OUTSIDE])
def test_only_large_packets_vanish_and_only_within_the_block(network, connect, machine):
    sender, receiver = connect(machine)
    with network.dropping([("a", machine)], LARGE_PACKETS):
        sender.sendall(b"small")
        assert receiver.recv(100) == b"small"
        sender.sendall(bytes(4096))
        receiver.settimeout(0.5)
        with pytest.raises(TimeoutError):
            receiver.recv(1)
    receiver.settimeout(PATIENCE_SECONDS)
    assert receiver.recv(1) == b"\0"


def test_a_delay_applies_each_way(network, connect):
    sender, receiver = connect("b")
    with network.delayed(0.05):
        for near, far in ((sender, receiver), (receiver, sender)):
            began = time.monotonic()
            near.sendall(bytes(4096))
            with far.makefile("rb") as stream:
                assert stream.read(4096) == bytes(4096)
            assert time.monotonic() - began >= 0.05
    sender.sendall(b"after")
    assert receiver.recv(100) == b"after"
