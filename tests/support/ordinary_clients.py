"""Programs that know nothing of rmqcluster, in pika, aio-pika and py-amqp, and a ledger of their messages.

with OrdinaryClients(addresses, vhost, user, password, api=home.api) as clients:  # all flows run when this returns
    ...                       # convert, restart, kill
    clients.wait_for_traffic()
    result = clients.finish()
result.assert_intact()        # and see result.duplicates and result.longest_pause
"""

import itertools
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import quote

import amqp

from tests.support.common import wait_until
from tests.support.ordinary_flows import (
    BACKLOG,
    FLOWS,
    SHOVEL,
    SHOVEL_IN,
    SHOVEL_OUT,
    WAITING,
    Ledger,
    number_of,
    varied_message,
)
from tests.support.ordinary_programs import PATIENCE_SECONDS, PROGRAMS, PyAmqp, declare

PUBLISH_SECONDS = 0.1  # each library has two flows


class OrdinaryClients:
    def __init__(
        self,
        addresses,
        vhost,
        user,
        password,
        *,
        api=None,
        backlog=200,
        flows=FLOWS,
        outages=False,
        ca=None,
        ledger=None,
        publish_seconds=PUBLISH_SECONDS,
        is_rotating=False,
    ):
        """`addresses`: (host, port) pairs, or a function that gives them.

        `api(method, path, document)` is an administrator's, as `LivedIn.api`: with it, a shovel is set up, which needs
        the plugin. `outages`: the programs also start over while the member that holds a classic queue is down, after
        its 404 or a cancelled consumer. `ca`: with this file, they use TLS. `ledger`: that of earlier programs on the
        same queues, whose last messages may still arrive. `is_rotating`: they retry a refused login, until `password`
        is given the new value.
        """
        self.addresses = addresses if callable(addresses) else lambda: addresses
        self.vhost, self.user, self.password, self.outages = vhost, user, password, outages
        self.publish_seconds, self.is_rotating = publish_seconds, is_rotating
        self.ca, self._api, self._backlog = ca, api, backlog
        self._live = [*flows, *([SHOVEL] if api else [])]
        self.flows = [*self._live, WAITING]
        self.queues = [queue for flow in self.flows for queue in flow.queues]
        self.ledger = ledger or Ledger()
        self.turns = {flow.name: threading.Lock() for flow in self.flows}  # held for each publish
        self._stops = {"publish": threading.Event(), "consume": threading.Event()}
        self._threads = defaultdict(list)

    def __enter__(self):
        filler = PyAmqp(self, WAITING)
        with filler.channel() as channel:
            for flow in self.flows:
                declare(channel, flow)
            sent = self.ledger.sent[BACKLOG]
            for _ in range(self._backlog):
                sent.append(message := varied_message(len(sent), self.user))
                filler.send(channel, message)
        if self._api:
            uri = f"amqp:///{quote(self.vhost, '')}"
            shovel = {"src-uri": uri, "src-queue": SHOVEL_IN, "dest-uri": uri, "dest-queue": SHOVEL_OUT}
            self._api("PUT", f"parameters/shovel/{quote(self.vhost, '')}/ordinary", {"value": shovel})
        try:
            for flow, role in itertools.product(self._live, self._stops):
                self._start(flow, role)
            self.wait_for_traffic()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def wait_for_traffic(self, seconds=PATIENCE_SECONDS):
        """Until in every flow a message that is published from now on has arrived. Fails if a program did."""
        marks = {flow.name: len(self.ledger.sent[flow.name]) for flow in self._live}

        def silent():
            newest = {
                flow.name: number_of(flow, m) for flow in self._live for m in self.ledger.received[flow.name][-1:]
            }
            return [name for name, mark in marks.items() if (newest.get(name) or -1) < mark]

        with suppress(AssertionError):
            wait_until(lambda: self.ledger.failures or not silent(), seconds, "traffic")
        assert not self.ledger.failures, self.ledger.failures
        assert not silent(), f"nothing new arrived within {seconds:g} s in {silent()}"

    @contextmanager
    def moving(self, role, addresses, ca=None):
        """The programs that publish, or consume, are stopped during the block, and then get these addresses."""
        self._stop(role)
        yield
        self.addresses, self.ca, self._stops[role] = addresses, ca, threading.Event()
        for flow in self._live:
            self._start(flow, role)

    @contextmanager
    def empty_retry_loops(self, seconds=30.0):
        """RabbitMQ dead-letters at most once, so a member's death may take what goes round a retry loop just then."""
        retrying = [flow for flow in self._live if flow.retries]
        with ExitStack() as held:
            for flow in retrying:
                held.enter_context(self.turns[flow.name])
            with suppress(AssertionError):  # the result names what is lost
                wait_until(lambda: not any(map(self.ledger.missing, retrying)), seconds, "empty retry loops")
            yield

    def finish(self, seconds=30.0):
        """Stops publishing, and waits so long for every confirmed message, the backlog included."""
        try:
            self.wait_for_traffic(seconds)
        except AssertionError as error:
            if not self.ledger.failures:
                self.ledger.failures.append(str(error))
        stopped_at = time.monotonic()
        self._stop("publish")
        self._start(WAITING, "consume")
        with suppress(AssertionError):
            wait_until(lambda: not any(map(self.ledger.missing, self.flows)), seconds, "all messages")
            wait_until(self._is_drained, seconds, "duplicates that wait behind the last message")
        self.close()
        return self.ledger.result(self.flows, stopped_at)

    def close(self):
        for role in self._stops:
            self._stop(role)

    def _is_drained(self):
        with suppress(amqp.AMQPError, OSError), PyAmqp(self, WAITING).channel() as channel:
            return not any(channel.queue_declare(queue, passive=True).message_count for queue in self.queues)
        return False

    def _start(self, flow, role):
        program = PROGRAMS[flow.library](self, flow)
        thread = threading.Thread(target=program.run, args=(role, self._stops[role]), name=flow.name, daemon=True)
        self._threads[role].append(thread)
        thread.start()

    def _stop(self, role):
        self._stops[role].set()
        deadline = time.monotonic() + PATIENCE_SECONDS
        for thread in self._threads.pop(role, ()):
            thread.join(max(0.0, deadline - time.monotonic()))
            if thread.is_alive():
                self.ledger.failures.append(f"{thread.name} hangs, and did not cease to {role}")
