"""Notices that another client has closed its connection, by asking whether its direct reply-to address exists.

The task scheduler uses this to notice a dead worker quickly. An address also disappears when its broker stops, although
the client then lives on and reconnects elsewhere. So this module keeps a connection, called a *witness*, to every
broker. It reports an address only if no witness has had a *break* since the address was last seen open. A break is a
lost connection or a missing answer.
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

POLL_SECONDS = 0.25
LOOK_UP_SECONDS = 5.0  # how often the list of brokers is refreshed
ANSWER_SECONDS = 2.0  # how long a witness waits for its broker's answer
# A missing address is checked again after this time, before it is reported. A broker that stops closes its
# connections one by one, and a client needs time to announce its new address.
GRACE_SECONDS = 1.0


class BrokerWitness(Protocol):
    """A connection to one broker, which can be asked whether a reply address exists."""

    is_connected: bool
    breaks: int  # how often its connection has ended, or an answer was missing

    def knows(self, address: str) -> bool | None:
        """Tell whether the address exists. Return None if the broker does not answer."""
        ...


class ClosedAddresses:
    """Decides from the witnesses' answers which addresses their clients have closed.

    Times are seconds on any monotonic clock.
    """

    def __init__(self) -> None:
        self._breaks_when_open: dict[
            str, int
        ] = {}  # for each address, the total number of breaks when it was last seen open
        self._missed_at: dict[str, float] = {}  # when each address was first found missing
        # The addresses that are known to be gone. They never come back, and are not asked for again, because the
        # broker logs each such question.
        self._gone: set[str] = set()

    def find(self, addresses: Mapping[str, bool], witnesses: Sequence[BrokerWitness], now: float) -> list[str]:
        """Return the addresses that have closed. Each is returned only once.

        `addresses` maps each address to whether it is urgent. An urgent one, such as that of a worker with an
        idempotent task, is checked at every call. Any other is checked only until it has been seen open since the last
        break, so that it can be judged later.
        """
        self._breaks_when_open = {
            address: breaks for address, breaks in self._breaks_when_open.items() if address in addresses
        }
        self._missed_at = {address: missed_at for address, missed_at in self._missed_at.items() if address in addresses}
        self._gone &= addresses.keys()
        unsettled = [address for address in addresses if address not in self._gone]
        return [address for address in unsettled if self._has_closed(address, addresses[address], witnesses, now)]

    def _has_closed(self, address: str, is_urgent: bool, witnesses: Sequence[BrokerWitness], now: float) -> bool:
        """Check one address, and tell whether its client has closed it.

        That takes two steps. First one witness finds it missing. After `GRACE_SECONDS`, all connected witnesses have to
        agree, and there must have been no break since the address was last seen open.
        """
        breaks = _breaks(witnesses)
        connected = [witness for witness in witnesses if witness.is_connected]
        if not connected:
            return False
        if address not in self._missed_at:
            if is_urgent or self._breaks_when_open.get(address) != breaks:
                if is_open := connected[0].knows(address):
                    self._breaks_when_open[address] = breaks
                elif is_open is False:
                    self._missed_at[address] = now
            return False
        if now - self._missed_at[address] < GRACE_SECONDS:
            return False
        del self._missed_at[address]
        if not all(witness.knows(address) is False for witness in connected):
            return False
        self._gone.add(address)
        return self._breaks_when_open.get(address) == _breaks(witnesses)


def _breaks(witnesses: Sequence[BrokerWitness]) -> int:
    return sum(witness.breaks for witness in witnesses)


class ReplyWatch:
    """Watches the reply addresses in `addresses`, which maps each of them to whether it is urgent.

    Any thread may replace that mapping. No connection is opened until it has an entry.
    """

    def __init__(self, servers: Servers, name: str) -> None:
        self._servers = servers
        self._name = name
        self.addresses: Mapping[str, bool] = {}
        self._witnesses: dict[frozenset[Server], _ConnectedWitness] = {}
        self._closed = ClosedAddresses()
        self._look_up_at = 0.0

    def run(self, on_closed: Callable[[str], object], ended: Event) -> None:
        """Call `on_closed` with each address that closes, until `ended` is set. Then close all connections."""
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
        """Look up the brokers again, and keep exactly one witness for each."""
        self._look_up_at = time.monotonic() + LOOK_UP_SECONDS
        self._servers.choose()  # This refreshes `Servers.found`.
        # One broker may appear several times, once for each spelling of the password.
        logins = defaultdict[tuple[str, int], set[Server]](set)
        for server in self._servers.found:
            logins[server.host, server.port].add(server)
        brokers = set(map(frozenset, logins.values()))
        for old_broker in self._witnesses.keys() - brokers:
            self._witnesses.pop(old_broker).close()
            self._closed = ClosedAddresses()  # Start afresh, because the total of breaks has lost this witness's share.
        for new_broker in brokers - self._witnesses.keys():
            self._witnesses[new_broker] = _ConnectedWitness(self._servers.with_servers(new_broker), self._name)


class _ConnectedWitness:
    """A `BrokerWitness` with a real connection. It handles one question at a time.

    The question is a passive declaration of the address. If that is missing, the broker reports no consumer, or closes
    the channel with a 404.
    """

    def __init__(self, servers: Servers, name: str) -> None:
        self.is_connected = False
        self.breaks = 0
        self._channel: Channel | None = None
        self._questions: list[tuple[str, Future[bool | None]]] = []  # at most one, which is yet to be sent
        self._answer: Future[bool | None] | None = None  # for the question that has been sent
        self._connection = Connection(servers, self, name, start=False)
        self._connection.start()

    def knows(self, address: str) -> bool | None:
        """Ask the broker whether the address exists. Without an answer in time, count a break and return None."""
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

    # ---- Everything below runs on the connection's thread. ----

    def opened(self, channel: Channel) -> None:
        self._channel = channel
        self.is_connected = True
        self.serve()

    def lost(self, reason: BaseException) -> None:
        """Take a 404 as the answer "missing", and any other end of the channel as a break."""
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
        """Ignore a refused login. The witness stays unconnected, and the process's other connections report it."""

    def serve(self) -> None:
        """Send the waiting question, once a channel is open and the previous question is answered."""
        if self._questions and self._answer is None and self._channel is not None and self._channel.is_open:
            address, self._answer = self._questions.pop()
            self._channel.queue_declare(
                address, passive=True, callback=lambda frame: self._settle(frame.method.consumer_count > 0)
            )

    def tick(self) -> None:
        self.serve()

    def _settle(self, is_open: bool | None) -> None:
        """Deliver the answer to the question that has been sent, if there is one."""
        answer = self._answer
        self._answer = None
        if answer is not None:
            answer.set_result(is_open)
