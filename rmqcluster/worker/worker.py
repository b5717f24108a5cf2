"""The worker's loop: takes offers, runs them in its slots, and reports, all on one thread."""

import logging
import math
import os
import queue
import socket
import tempfile
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Event, Thread

from rmqcluster.client.consumer import Consumer, Delivery
from rmqcluster.client.errors import DeliveryLost, Full, Refused
from rmqcluster.client.publisher import REPLIES, BasicProperties, Publisher, Receipt
from rmqcluster.client.servers import Servers
from rmqcluster.worker.assignments import Act, Assignments, End, Send, Settle, Start
from rmqcluster.worker.disk import is_full
from rmqcluster.worker.messages import (
    Drop,
    Grant,
    Offer,
    Release,
    Result,
    TaskClaim,
    Ticket,
    WorkerReport,
    decode,
    encode,
)
from rmqcluster.worker.queues import METRICS, WORDS, queues_of
from rmqcluster.worker.slots import Slots

log = logging.getLogger("rmqcluster.worker")

TICK_SECONDS = 0.1
REPORT_SECONDS, REPORT_LIVES_SECONDS = 2.0, 20.0
CLOSE_SECONDS, REFUSED_SECONDS = 5.0, 5.0
LAST_WORDS_SECONDS = 5.0  # after a stop, while no broker answers
PREFETCH = 10
DISK_FULL = "takes no tasks while its disk is full"


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    tier: str
    slots: int
    directory: Path  # of the executables that may be run
    stop_seconds: float = 8.0  # for what still runs when the worker stops


class Worker:
    """Works from `run` until `stop` is called, from any thread or signal handler."""

    def __init__(self, settings: WorkerSettings, servers: Servers) -> None:
        self._settings, self._servers = settings, servers
        self._me, self._name = uuid.uuid4().hex, socket.gethostname()
        self._account = servers.listed[0].user  # the broker refuses another one
        self._assignments = Assignments(self._me, settings.slots)
        self._events: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._deliveries: dict[Ticket, Delivery] = {}
        self._unsent: list[Result | Release] = []
        self._place, self._is_full = Path(tempfile.gettempdir()), False
        self._stopping, self._wants = Event(), Event()
        self._publisher = Publisher(servers, name=f"worker {self._name}", on_reply=self._on_reply)
        self._slots = Slots(settings.slots, self._me, settings.directory, self._on_result)

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        slots, tier = self._settings.slots, self._settings.tier
        log.info("worker %s: %d slots of tier %s; %s", self._name, slots, tier, protections())
        Thread(target=self._take, name="offers", daemon=True).start()
        try:
            self._work()
        finally:  # nothing runs on that nobody hears of
            self._stopping.set()
            self._wants.set()
            self._slots.close()
            self._publisher.close(CLOSE_SECONDS)

    def _work(self) -> None:
        report_at, ends_at = 0.0, math.inf
        while not self._assignments.is_done:
            with suppress(queue.Empty):
                self._events.get(timeout=TICK_SECONDS)()
            now = time.monotonic()
            if now > ends_at + LAST_WORDS_SECONDS:
                log.warning("the results of some tasks could not be sent: they run again if their definitions allow it")
                return
            if self._stopping.is_set() and ends_at == math.inf:
                ends_at = now + self._settings.stop_seconds
                self._do(self._assignments.stop())
            if now >= ends_at:
                self._do(self._assignments.end_all())
            self._do(self._assignments.tick(now))
            self._look_at_disk()
            if now >= report_at:
                report_at = now + REPORT_SECONDS
                self._report()
                unsent, self._unsent = self._unsent, []
                self._do([Send(message) for message in unsent])
            (self._wants.set if self._assignments.has_room(now) and not self._is_full else self._wants.clear)()

    def _look_at_disk(self) -> None:
        """Tasks fail fast on a full disk, so this worker would get most of them, and use up their tries."""
        was_full, self._is_full = self._is_full, is_full(self._place)
        if self._is_full != was_full:
            log.warning("%s: this worker %s", self._place, DISK_FULL if self._is_full else "has room again")

    def _do(self, acts: Sequence[Act]) -> None:
        for act in acts:
            if isinstance(act, Send):
                self._send(act.message)
            elif isinstance(act, Settle):
                self._settle(act.ticket)
            elif isinstance(act, Start):
                self._slots.start(act.offer)
            elif isinstance(act, End):
                self._slots.end(act.ticket)

    def _send(self, message: TaskClaim | Result | Release) -> None:
        properties = BasicProperties(type=message.kind, reply_to=REPLIES, user_id=self._account)
        if isinstance(message, Result):  # others may read the results, too: the broker routes it by both keys
            outcome = "failed" if message.error else "success"
            properties.headers = {"CC": [f"results.{outcome}.{message.name}"]}
        sent = self._publisher.publish(WORDS, f"scheduler.{message.kind}", encode(message), properties)
        sent.add_done_callback(lambda done: self._events.put(partial(self._heard_of, message, done)))

    def _heard_of(self, message: TaskClaim | Result | Release, sent: "Future[Receipt]") -> None:
        """What is not safe is sent again; the scheduler recognises it by its ticket. Reports repeat the claims."""
        error = sent.exception()
        if error is None:
            self._do(self._assignments.confirmed(message, time.monotonic()))
        elif not isinstance(message, TaskClaim):
            log.warning("a result is sent again: %s", error)
            self._unsent.append(message)

    def _settle(self, ticket: Ticket) -> None:
        delivery = self._deliveries.pop(ticket, None)
        if delivery is not None:
            with suppress(DeliveryLost):  # it comes again, and is settled then
                delivery.ack()

    def _report(self) -> None:
        """Only the newest one matters, so none waits for long."""
        tickets, settings = self._assignments, self._settings
        slots, words = (0, DISK_FULL) if self._is_full else (settings.slots, protections())
        what = settings.tier, slots, tickets.granted, tickets.claimed, time.monotonic(), words
        one = WorkerReport(self._me, self._name, *what)
        expires = str(int(1000 * REPORT_LIVES_SECONDS))
        properties = BasicProperties(type=one.kind, reply_to=REPLIES, user_id=self._account, expiration=expires)
        for exchange, key in ((WORDS, "scheduler.report"), (METRICS, f"metrics.node.{self._name}")):
            with suppress(Full):
                self._publisher.publish(exchange, key, encode(one), properties, timeout=REPORT_SECONDS)

    # ---- on other threads ----

    def _take(self) -> None:
        """Offers come only while there is room, so that they are not kept from other workers."""
        trouble = ""
        while not self._stopping.is_set():
            self._wants.wait()
            try:
                self._take_offers()
            except (Refused, RuntimeError) as error:  # an account may come later, and a thread that cannot start now
                log.log(logging.DEBUG if str(error) == trouble else logging.WARNING, "%s; trying again", error)
                trouble = str(error)
                self._stopping.wait(REFUSED_SECONDS)

    def _take_offers(self) -> None:
        """No id is remembered: a database that was restored makes new offers under old ids."""
        queues = queues_of(self._settings.tier)
        servers = self._servers.with_heartbeat(2)  # so that a lost worker's offers return within seconds
        with Consumer(queues, servers, prefetch=PREFETCH, window=0, name="offers") as consumer:
            while self._wants.is_set() and not self._stopping.is_set():
                with suppress(TimeoutError):
                    delivery = consumer.get(TICK_SECONDS)
                    self._events.put(partial(self._offered, delivery))

    def _on_reply(self, properties: BasicProperties, body: bytes) -> None:
        with suppress(ValueError):
            order = decode(properties.type, body)
            if isinstance(order, Grant | Drop):
                self._events.put(lambda: self._do(self._assignments.heard(order, time.monotonic())))

    def _on_result(self, result: Result) -> None:
        self._events.put(lambda: self._do(self._assignments.ended(result, time.monotonic())))

    def _offered(self, delivery: Delivery) -> None:
        try:
            offer = decode(delivery.properties.type, delivery.body)
            if not isinstance(offer, Offer):
                raise ValueError("no offer")
        except ValueError as error:
            log.warning("a message in %s goes to the dead letters: %s", delivery.queue, error)
            with suppress(DeliveryLost):
                delivery.reject()
            return
        self._deliveries[offer.ticket] = delivery
        self._do(self._assignments.offered(offer, time.monotonic()))


def protections() -> str:
    """What keeps tasks within their limits here, in words."""
    user = "a user for each slot" if os.geteuid() == 0 else "the worker's own user"
    return f"{user}; setrlimit and polling; no cgroup or PID namespace for a task"
