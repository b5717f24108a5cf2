"""Tells a proxy whether the brokers have dropped another member, and records the clients that it then disconnects.

HAProxy does not disconnect a member's clients on a failed check alone, because that broker may only be busy. It first
asks another member's supervisor, the *witness*. A member counts as dropped once a majority of the brokers has no Erlang
link to it.

The proxy waits only two seconds for a witness, and then asks again. Busy brokers can take longer, so they are asked on
another thread, and a late reading serves the proxy's next request.
"""

import time
from collections.abc import Callable, Collection
from functools import partial
from threading import Lock, Thread

from rmqcluster.base.amounts import plural
from rmqcluster.cluster.core import admission
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, not_now, starting

KEPT_SECONDS = 0.2  # how long a reading serves all proxies before the brokers are asked again
WAIT_SECONDS = 0.5  # how long a request waits for the brokers
VALID_SECONDS = 5.0  # how long a reading is used while the next one is late; the proxy may try other witnesses first
# A proxy that asks again within this time has missed the answer, so its disconnect is not recorded twice.
REPEAT_SECONDS = 10.0
DROPPED = "a majority of the brokers has dropped"


class Witness:
    """The handler of `/dropped`.

    `unlinked_from` asks the brokers which of them have no link to a node. `submit` adds an event to the history.
    """

    def __init__(
        self,
        unlinked_from: Callable[[str], Collection[str]],
        submit: Callable[[Event], None],
        *,
        monotonic: Callable[[], float] = time.monotonic,
        wait_seconds: float = WAIT_SECONDS,
    ) -> None:
        self._unlinked_from = unlinked_from
        self._submit = submit
        self._monotonic = monotonic
        self._wait_seconds = wait_seconds
        self._lock = Lock()
        self._readers: dict[str, Thread] = {}  # by node: the thread that last asked the brokers about it
        # By node: when the brokers last answered, and which of them had no link to that node.
        self._readings: dict[str, tuple[float, Collection[str]]] = {}
        self._told_at: dict[tuple[str, str], float] = {}  # by node and the proxy's address

    def answer(self, context: Context) -> Answer:
        """Answer 410 if the member that the request names was dropped. Any other status leaves its clients
        connected.
        """
        if context.snapshot is None:
            return starting()
        o = context.snapshot.observation
        node = admission.other_member(o, context.given["member"])
        if node is None:
            return Answer(404, TEXT, "no other member has this name\n")
        if o.broker.phase is not BrokerPhase.READY:
            return not_now("this member's broker is not ready. Ask another member")
        is_dropped = self._is_dropped(o, node)
        if is_dropped is None:
            return not_now("this member's broker has not answered. Ask again, or ask another member")
        if not is_dropped:
            return Answer(200, TEXT, f"{node} has not been dropped\n")
        clients = int(context.given.get("clients", 0))
        record = partial(self._record, o.me, node, context.request.client, clients) if clients else None
        return Answer(admission.DROPPED_STATUS, TEXT, f"{DROPPED} {node}\n", on_received=record)

    def _is_dropped(self, o: Observation, node: str) -> bool | None:
        """Tell whether a majority of the brokers has no link to `node`, or return None if that is not known."""
        if o.view is not None and node in o.view.running:
            # The last probe saw it running. Asking the brokers would add to the load of a member that is only
            # busy.
            self._readings.pop(node, None)
            return False
        if self._reading(node, KEPT_SECONDS) is None:
            self._refresh(node)
        unlinked = self._reading(node, VALID_SECONDS)
        return None if unlinked is None else admission.is_majority(o, unlinked)

    def _reading(self, node: str, age_seconds_max: float) -> Collection[str] | None:
        """Return the brokers that had no link to `node`, or None if no reading is recent enough."""
        read_at, unlinked = self._readings.get(node, (0.0, None))
        return unlinked if self._monotonic() - read_at < age_seconds_max else None

    def _refresh(self, node: str) -> None:
        """Ask the brokers about `node`, and wait briefly for them.

        If they are being asked already, return at once: many waiting proxies would use up the server's connections.
        """
        with self._lock:
            if node in self._readers and self._readers[node].is_alive():
                return
            reader = Thread(target=self._read, args=(node,), name="witness", daemon=True)
            reader.start()
            self._readers[node] = reader
        reader.join(self._wait_seconds)

    def _read(self, node: str) -> None:
        try:
            unlinked = self._unlinked_from(node)
        except CommandFailed:
            self._readings.pop(node, None)
        else:
            self._readings[node] = (self._monotonic(), unlinked)

    def _record(self, me: str, node: str, proxy: str, clients: int) -> None:
        """Write to the history that a proxy disconnects a member's clients, unless it was told so a moment ago."""
        now = self._monotonic()
        with self._lock:
            self._told_at = {key: at for key, at in self._told_at.items() if now - at < REPEAT_SECONDS}
            is_repeat = (node, proxy) in self._told_at
            self._told_at[node, proxy] = now
        if not is_repeat:
            count = f"{clients} {plural(clients, 'client')}"
            text = f"the proxy at {proxy} disconnects {count} of {node}, which {DROPPED}"
            self._submit(Event(me, "disconnect", text))
