"""The relay's Erlang VM, with a real broker."""

import os
from contextlib import closing

import pytest

from rmqcluster.access.broker_choice import members_cookie
from rmqcluster.access.session import Session
from rmqcluster.broker.node.relay import Relay
from tests.support.common import PATIENCE_SECONDS

pytestmark = [pytest.mark.broker, pytest.mark.slow]
# It sends until the relay is gone.
FLOOD = """begin
    Monitor = monitor(process, Relay),
    Send = fun Again() ->
        Relay ! {packet, binary:copy(<<0>>, %d)},
        receive {'DOWN', Monitor, _, _, _} -> ok after 1 -> Again() end
    end,
    Send()
end."""


@pytest.mark.parametrize("packet_bytes", [1, 1_000_000])
def test_it_ends_when_its_command_dies_with_packets_unread(place, packet_bytes):
    session = Session()
    with closing(Relay(session.settings, os.environ, members_cookie(session))) as relay:
        relay.send(session.settings.node, (FLOOD % packet_bytes).encode())
        for _ in range(20):
            assert relay.receive(PATIENCE_SECONDS)
        relay._socket.recv(1)
        relay._socket.close()
        assert relay._vm.wait(PATIENCE_SECONDS / 3) == 0
