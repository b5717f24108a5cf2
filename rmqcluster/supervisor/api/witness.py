"""Tells a proxy whether the brokers have dropped another member, and records the clients that it then disconnects.

HAProxy does not disconnect a member's clients on a failed check alone, because that broker may only be busy. It first
asks another member's supervisor, the *witness*. A member counts as dropped once a majority of the brokers has no Erlang
link to it.
"""

import time
from collections.abc import Callable, Collection
from threading import Lock

from rmqcluster.cluster.core import admission
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.api.answers import TEXT, Answer, Context, not_now, starting

KEPT_SECONDS = 0.2  # how long the brokers' answer is cached for all proxies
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
    ) -> None:
        self._unlinked_from = unlinked_from
        self._submit = submit
        self._monotonic = monotonic
        self._asking = Lock()
        # By node: when the brokers last answered, and which of them had no link to that node.
        self._readings: dict[str, tuple[float, Collection[str]]] = {}
        self._recorded_at: dict[tuple[str, str], float] = {}  # by node and the proxy's address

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
        if not self._asking.acquire(blocking=False):
            return not_now("the broker is being asked for another request")
        try:
            if not self._is_dropped(o, node):
                return Answer(200, TEXT, f"{node} has not been dropped\n")
            if clients := int(context.given.get("clients", 0)):
                self._record(o.me, node, context.request.client, clients)
            return Answer(admission.DROPPED_STATUS, TEXT, f"{DROPPED} {node}\n")
        except CommandFailed:
            return not_now("this member's broker does not answer. Ask another member")
        finally:
            self._asking.release()

    def _is_dropped(self, o: Observation, node: str) -> bool:
        """Tell whether a majority of the brokers has no link to `node`. Raises CommandFailed if they cannot be
        asked.
        """
        if o.view is not None and node in o.view.running:
            # The last probe saw it running. Asking the brokers would add to the load of a member that is only
            # busy.
            return False
        if node not in self._readings or self._monotonic() - self._readings[node][0] >= KEPT_SECONDS:
            unlinked = self._unlinked_from(node)
            self._readings[node] = (self._monotonic(), unlinked)
        return admission.is_majority(o, self._readings[node][1])

    def _record(self, me: str, node: str, proxy: str, clients: int) -> None:
        """Write to the history that a proxy disconnects a member's clients, unless that was recorded a moment ago."""
        now = self._monotonic()
        self._recorded_at = {key: at for key, at in self._recorded_at.items() if now - at < REPEAT_SECONDS}
        if (node, proxy) not in self._recorded_at:
            self._recorded_at[node, proxy] = now
            count = f"{clients} client{'s' if clients > 1 else ''}"
            text = f"the proxy at {proxy} disconnects {count} of {node}, which {DROPPED}"
            self._submit(Event(me, "disconnect", text))
