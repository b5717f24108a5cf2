"""Notices that another client has closed its connection, by its address for direct replies.

Such an address also ends with its broker, while its client lives and reconnects elsewhere. So this keeps a connection
to every broker, and reports only an address that has ended while none of those broke.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from threading import Event
from typing import Protocol

from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.client.connection import NOT_FOUND, Connection
from rmqcluster.client.errors import Refused
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers

POLL_SECONDS, LOOK_UP_SECONDS, ANSWER_SECONDS = 0.25, 5.0, 2.0
GRACE_SECONDS = 1.0  # a broker that stops closes its connections one by one, and a client needs time to report again


class BrokerWitness(Protocol):
    is_connected: bool
    breaks: int  # how often its connection has ended, or an answer was missing

    def knows(self, address: str) -> bool | None:
        """None without an answer."""
        ...


class ClosedAddresses:
    """Decides by what the witnesses say. Times are seconds of any clock that only goes forward."""

    def __init__(self) -> None:
        self._open_until: dict[str, int] = {}  # the number of all breaks when it was last seen open
        self._missed_at: dict[str, float] = {}
        self._settled: set[str] = set()  # an address that has ended never comes back, and a broker logs each question

    def find(self, addresses: Mapping[str, bool], witnesses: Sequence[BrokerWitness], now: float) -> list[str]:
        """Those that have closed, each once. One that is not urgent is only seen to be open, for later."""
        self._open_until = {address: seen for address, seen in self._open_until.items() if address in addresses}
        self._missed_at = {address: at for address, at in self._missed_at.items() if address in addresses}
        self._settled &= addresses.keys()
        unsettled = [address for address in addresses if address not in self._settled]
        return [address for address in unsettled if self._has_closed(address, addresses[address], witnesses, now)]

    def _has_closed(self, address: str, is_urgent: bool, witnesses: Sequence[BrokerWitness], now: float) -> bool:
        breaks, connected = _breaks(witnesses), [witness for witness in witnesses if witness.is_connected]
        if not connected:
            return False
        if address not in self._missed_at:
            if is_urgent or self._open_until.get(address) != breaks:
                if is_open := connected[0].knows(address):
                    self._open_until[address] = breaks
                elif is_open is False:
                    self._missed_at[address] = now
            return False
        if now - self._missed_at[address] < GRACE_SECONDS:
            return False
        del self._missed_at[address]
        if not all(witness.knows(address) is False for witness in connected):
            return False
        self._settled.add(address)
        return self._open_until.get(address) == _breaks(witnesses)


def _breaks(witnesses: Sequence[BrokerWitness]) -> int:
    return sum(witness.breaks for witness in witnesses)


class ReplyWatch:
    """It opens no connection until `addresses` has one. Any thread may replace that; it says which are urgent."""

    def __init__(self, servers: Servers, name: str) -> None:
        self._servers, self._name = servers, name
        self.addresses: Mapping[str, bool] = {}
        self._witnesses: dict[frozenset[Server], _ConnectedWitness] = {}
        self._closed, self._look_up_at = ClosedAddresses(), 0.0

    def run(self, on_closed: Callable[[str], object], ended: Event) -> None:
        try:
            while not ended.wait(POLL_SECONDS):
                if self.addresses and time.monotonic() >= self._look_up_at:
                    self._follow_brokers()
                for address in self._closed.find(self.addresses, list(self._witnesses.values()), time.monotonic()):
                    on_closed(address)
        finally:
            for witness in self._witnesses.values():
                witness.close()

    def _follow_brokers(self) -> None:
        self._look_up_at = time.monotonic() + LOOK_UP_SECONDS
        self._servers.choose()  # looks their names up again
        logins = defaultdict[tuple[str, int], set[Server]](set)  # a password may have several spellings
        for server in self._servers.found:
            logins[server.host, server.port].add(server)
        brokers = set(map(frozenset, logins.values()))
        for gone in self._witnesses.keys() - brokers:
            self._witnesses.pop(gone).close()
            self._closed = ClosedAddresses()
        for new in brokers - self._witnesses.keys():
            self._witnesses[new] = _ConnectedWitness(self._servers.but(new), self._name)


class _ConnectedWitness:
    """A `BrokerWitness`, for one question at a time."""

    def __init__(self, servers: Servers, name: str) -> None:
        self.is_connected, self.breaks = False, 0
        self._channel: Channel | None = None
        self._questions: list[tuple[str, Future[bool | None]]] = []
        self._answer: Future[bool | None] | None = None
        self._connection = Connection(servers, self, name)

    def knows(self, address: str) -> bool | None:
        answer = Future[bool | None]()
        self._questions = [(address, answer)]
        self._connection.wake()
        try:
            return answer.result(ANSWER_SECONDS)
        except TimeoutError:
            self.breaks += 1
            self.is_connected = self._channel is not None
            return None

    def close(self) -> None:
        self._connection.close(POLL_SECONDS)

    # ---- all below runs on the connection's thread ----

    def opened(self, channel: Channel) -> None:
        self._channel, self.is_connected = channel, True
        self.serve()

    def lost(self, reason: BaseException) -> None:
        self._channel = None
        if isinstance(reason, ChannelClosedByBroker) and reason.reply_code == NOT_FOUND:
            self._connection.hurry()
            self._connection.expect(reason)
            self._settle(False)
        else:
            self.breaks += 1
            self.is_connected = False
            self._settle(None)

    def refused(self, error: Refused) -> None:
        """It stays unconnected; the owner's other connections report that."""

    def serve(self) -> None:
        if self._questions and self._answer is None and self._channel is not None and self._channel.is_open:
            address, self._answer = self._questions.pop()
            self._channel.queue_declare(
                address, passive=True, callback=lambda frame: self._settle(frame.method.consumer_count > 0)
            )

    def tick(self) -> None:
        self.serve()

    def _settle(self, is_open: bool | None) -> None:
        answer, self._answer = self._answer, None
        if answer is not None:
            answer.set_result(is_open)
