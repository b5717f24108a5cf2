"""The worker's loop: takes offers, runs them in its slots, and reports, all on one thread."""

import logging
import math
import os
import queue
import socket
import tempfile
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from threading import Event, Thread

from rmqcluster.base.text import printable
from rmqcluster.client.consumer import Consumer, Delivery
from rmqcluster.client.errors import DeliveryLost, Full, Refused
from rmqcluster.client.publisher import REPLIES, BasicProperties, Publisher, Receipt
from rmqcluster.client.servers import Servers
from rmqcluster.tasks.protocol.bundles import BUNDLE, MESSAGES_MAX, packed, unpacked
from rmqcluster.tasks.protocol.messages import (
    CONCURRENCY,
    IDEMPOTENT,
    RESERVED_OFFERS,
    VALUES,
    Drop,
    Grant,
    Offer,
    Release,
    Result,
    TaskClaim,
    TaskMessage,
    Ticket,
    WorkerReport,
    decode,
    encode,
)
from rmqcluster.tasks.protocol.pace import WAIT_SECONDS
from rmqcluster.tasks.protocol.queues import METRICS, WORDS, queues_of
from rmqcluster.tasks.worker.assignments import Act, Assignments, End, Send, Settle, Start
from rmqcluster.tasks.worker.disk import is_full
from rmqcluster.tasks.worker.secret_files import secret_names
from rmqcluster.tasks.worker.slots import Slots

log = logging.getLogger("rmqcluster.worker")

TICK_SECONDS = 0.1
SECRETS_SECONDS = 0.5  # between two looks at their directory
DRAIN_LOG_SECONDS = 30.0
CUT_OFF_SECONDS = 60.0  # without a broker, until a worker stops draining: its leases have long ended
REPORT_SECONDS, REPORT_LIVES_SECONDS = 2.0, 20.0
CLOSE_SECONDS, REFUSED_SECONDS = 5.0, 5.0
LAST_WORDS_SECONDS = 5.0  # after a stop, while no broker answers
OFFERS_HEARTBEAT_SECONDS = 8  # a hung worker's offers return after two to three times as long
PREFETCH = 10
ABILITIES = (VALUES, CONCURRENCY, RESERVED_OFFERS, IDEMPOTENT)
DISK_FULL = "takes no tasks while its disk is full"


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    tier: str
    slots: int
    directory: Path  # of the executables that may be run
    stop_seconds: float = 8.0  # for what still runs when the worker stops
    modules: tuple[str, ...] = ()  # whose functions may be run
    secrets: Path | None = None  # a directory with one file for each
    scheduler_user: str = "scheduler"  # the account whose direct offers are taken
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)  # of the imports and the tasks
    in_place: bool = False  # for development: functions get this process's user, variables and directory
    on_run: Callable[[Offer | Result], object] = lambda _: None  # at the start and at the end of each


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
        self._outbox: list[TaskClaim | Result | Release] = []
        self._place, self._is_full = Path(tempfile.gettempdir()), False
        self._secrets, self._secrets_at = secret_names(settings.secrets), 0.0
        self._told: tuple[object, ...] = ()  # what the last report said that cannot wait for the next
        self._report_at = self._log_at = self._connected_at = 0.0
        self._ends_at, self._ended_at = math.inf, -math.inf  # the time to drain; the last task
        self._is_hurried = self._has_warned = False
        self._stopping, self._wants = Event(), Event()
        what = settings.slots, self._me, settings.directory, self._on_result
        self._slots = Slots(
            *what, settings.modules, settings.secrets, environment=settings.environment, in_place=settings.in_place
        )
        self._publisher = Publisher(servers, name=f"worker {self._name}", on_reply=self._on_reply)

    def stop(self) -> None:
        """Take no more tasks, and let those that run go on for `stop_seconds`."""
        self._stopping.set()

    def stop_now(self) -> None:
        """End the tasks, and give them back."""
        self._is_hurried = True
        if not self._stopping.is_set():
            self.stop()

    def run(self) -> None:
        slots, tier = self._settings.slots, self._settings.tier
        log.info("worker %s: %d slots of tier %s; %s", self._name, slots, tier, protections(self._settings.in_place))
        if self._slots.functions:
            log.info("functions: %s", printable(", ".join(self._slots.functions)))
        Thread(target=self._take, name="offers", daemon=True).start()
        try:
            self._work()
        finally:  # nothing runs on that nobody hears of
            self._stopping.set()
            self._wants.set()
            self._slots.close()
            self._publisher.close(CLOSE_SECONDS)

    def _work(self) -> None:
        tick_at = 0.0
        while not self._assignments.is_done:
            with suppress(queue.Empty):
                self._events.get(timeout=max(0.0, tick_at - time.monotonic()))()
            for _ in range(self._events.qsize()):  # what they have to say leaves together
                self._events.get()()
            now = time.monotonic()
            if now > self._ends_at + LAST_WORDS_SECONDS:
                log.warning("the results of some tasks could not be sent: they run again if their definitions allow it")
                return
            if now >= tick_at or self._stopping.is_set():
                tick_at = now + TICK_SECONDS
                self._tick(now)
                self._flush()
            elif not self._may_gather():
                self._flush()
            if (wants := self._assignments.has_room(now) and not self._is_full) != self._wants.is_set():
                (self._wants.set if wants else self._wants.clear)()

    def _tick(self, now: float) -> None:
        if self._stopping.is_set():
            self._drain(now)
        self._do(self._assignments.tick(now))
        self._look_at_disk()
        if now >= self._secrets_at:
            self._secrets, self._secrets_at = secret_names(self._settings.secrets), now + SECRETS_SECONDS
        report = self._report(now)
        # A new channel has a new address for replies, which the scheduler learns from a report.
        spread = len(report.shared_slots) - len(set(report.shared_slots))  # it knows of each definition's first slot
        news = report.slots, report.trusts, report.secrets, report.draining, spread, self._publisher.channels_opened
        if news != self._told or now >= self._report_at:
            self._told = news
            self._flush()  # a claim in the report must not overtake the result that has freed its slot
            self._publish_report(report)
        if now >= self._report_at:
            self._report_at = now + REPORT_SECONDS
            unsent, self._unsent = self._unsent, []
            self._do([Send(message) for message in unsent])

    def _drain(self, now: float) -> None:
        if self._ends_at == math.inf:
            self._ends_at, self._connected_at = now + self._settings.stop_seconds, now
            self._do(self._assignments.stop())
        if self._publisher.server is not None:
            self._connected_at = now
        elif now - self._connected_at > CUT_OFF_SECONDS and now < self._ends_at:
            log.warning("draining: no broker was reached for %g s", CUT_OFF_SECONDS)
            self._ends_at = now
        if self._is_hurried:
            self._ends_at = min(self._ends_at, now)
        if now >= self._ends_at:
            if acts := self._assignments.end_all():
                log.warning("draining is over: ending %s", self._awaited())
            self._do(acts)
        elif now >= self._log_at and self._assignments.running:
            self._log_at, left = now + DRAIN_LOG_SECONDS, self._ends_at - now
            log.info("draining: waiting up to %.0f s for %s; a second signal ends that now", left, self._awaited())
        elif now >= self._log_at and self._unsent:
            self._log_at = now + DRAIN_LOG_SECONDS
            log.info("draining: waiting up to %.0f s for a broker to take the last results", self._ends_at - now)

    def _awaited(self) -> str:
        return printable(", ".join(f"{one.name} {one.ticket.task}" for one in self._assignments.running))

    def _look_at_disk(self) -> None:
        """Tasks fail fast on a full disk, so this worker would get most of them, and use up their tries."""
        was_full, self._is_full = self._is_full, is_full(self._place)
        if self._is_full != was_full:
            log.warning("%s: this worker %s", self._place, DISK_FULL if self._is_full else "has room again")

    def _do(self, acts: Sequence[Act]) -> None:
        for act in acts:
            if isinstance(act, Send):
                self._outbox.append(act.message)
            elif isinstance(act, Settle):
                self._settle(act.ticket)
            elif isinstance(act, Start):
                self._settings.on_run(act.offer)
                self._slots.start(act.offer, act.shared)
            elif isinstance(act, End):
                self._slots.end(act.ticket)

    def _may_gather(self) -> bool:
        """Until the next tick at most: results that arrive together cost the brokers one write to their disks."""
        return self._assignments.can_go_on and all(isinstance(message, Result) for message in self._outbox)

    def _flush(self) -> None:
        """Results leave before the claims for their slots."""
        messages, self._outbox, bundled = self._outbox, [], list[TaskClaim]()
        for message in sorted(messages, key=lambda one: isinstance(one, TaskClaim)):
            # A scheduler that makes direct offers or allows reservations reads bundles.
            if isinstance(message, TaskClaim) and message.ticket not in self._deliveries:
                bundled.append(message)
            else:
                self._send(message)
        for start in range(0, len(bundled), MESSAGES_MAX):
            claims = bundled[start : start + MESSAGES_MAX]
            for body in packed(claims):
                properties = BasicProperties(type=BUNDLE, reply_to=REPLIES, user_id=self._account)
                self._publish(f"scheduler.{TaskClaim.kind}", body, properties, claims)

    def _send(self, message: TaskClaim | Result | Release) -> None:
        properties = BasicProperties(type=message.kind, reply_to=REPLIES, user_id=self._account)
        if isinstance(message, Result):  # others may read the results, too: the broker routes it by both keys
            outcome = "failed" if message.error else "success"
            properties.headers = {"CC": [f"results.{outcome}.{message.name}"]}
        self._publish(f"scheduler.{message.kind}", encode(message), properties, [message])

    def _publish(
        self, key: str, body: bytes, properties: BasicProperties, messages: Sequence[TaskClaim | Result | Release]
    ) -> None:
        sent = self._publisher.publish(WORDS, key, body, properties)
        sent.add_done_callback(lambda done: self._events.put(partial(self._heard_of, messages, done)))

    def _heard_of(self, messages: Sequence[TaskClaim | Result | Release], sent: "Future[Receipt]") -> None:
        """What is not safe is sent again; the scheduler recognises it by its ticket. Reports repeat the claims."""
        error = sent.exception()
        for message in messages:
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

    def _report(self, now: float) -> WorkerReport:
        settings, granted, claimed = self._settings, self._assignments.granted, self._assignments.claimed
        slots, words = (0, DISK_FULL) if self._is_full else (settings.slots, protections(settings.in_place))
        if draining := self._ends_at < math.inf:
            slots = self._assignments.load  # a leader counts its tasks against the slots of all workers
        trusts = "" if draining or self._is_full else settings.scheduler_user
        what = settings.tier, slots, granted, claimed, now, words, trusts
        has = self._slots.functions, self._secrets
        reserved, shared = self._assignments.reserved, self._assignments.shared_slots
        return WorkerReport(self._me, self._name, *what, *has, draining, reserved, ABILITIES, shared)

    def _publish_report(self, one: WorkerReport) -> None:
        """Only the newest one matters, so none waits for long."""
        with_logs = replace(one, logs=self._slots.logs.take(set(one.granted), one.at))
        expires = str(int(1000 * REPORT_LIVES_SECONDS))
        routes = (WORDS, "scheduler.report", REPLIES, with_logs), (METRICS, f"metrics.node.{self._name}", None, one)
        for exchange, key, reply_to, report in routes:
            properties = BasicProperties(type=one.kind, reply_to=reply_to, user_id=self._account, expiration=expires)
            with suppress(Full):
                self._publisher.publish(exchange, key, encode(report), properties, timeout=REPORT_SECONDS)

    def _ended(self, result: Result) -> None:
        self._settings.on_run(result)
        self._ended_at = time.monotonic()
        if result.error:
            self._look_at_disk()
        self._do(self._assignments.ended(result, self._ended_at))

    def _replied(self, orders: Sequence[TaskMessage], sender: str | None) -> None:
        for order in orders:
            if isinstance(order, Grant | Drop):
                self._do(self._assignments.heard(order, time.monotonic()))
            elif isinstance(order, Offer):
                self._addressed(order, sender)

    def _addressed(self, offer: Offer, sender: str | None) -> None:
        """Any account can send a reply, but the broker lets none put another one's name on it."""
        trusted = self._settings.scheduler_user
        if sender == trusted:
            if not self._is_full:  # else the scheduler takes it back after the next report
                self._do(self._assignments.offered(offer, time.monotonic()))
        elif not self._has_warned:
            self._has_warned = True
            log.warning(
                "an offer from the account %s is ignored: RMQCLUSTER_SCHEDULER_USER is %s; set it to the scheduler's",
                printable(str(sender or "(none)"), 100),
                trusted,
            )

    # ---- on other threads ----

    def _take(self) -> None:
        """Offers come only while there is room, so that they are not kept from other workers."""
        trouble = ""
        while not self._stopping.is_set():
            self._wants.wait()
            if self._stopping.is_set():
                return
            try:
                self._take_offers()
            except (Refused, RuntimeError) as error:  # an account may come later, and a thread that cannot start now
                log.log(logging.DEBUG if str(error) == trouble else logging.WARNING, "%s; trying again", error)
                trouble = str(error)
                self._stopping.wait(REFUSED_SECONDS)

    def _take_offers(self) -> None:
        """No id is remembered: a database that was restored makes new offers under old ids."""
        queues = queues_of(self._settings.tier)
        servers = self._servers.with_heartbeat(OFFERS_HEARTBEAT_SECONDS)
        with Consumer(queues, servers, prefetch=PREFETCH, window=0, name="offers") as consumer:
            while not self._stopping.is_set() and (self._wants.is_set() or self._has_room_soon()):
                if self._wants.wait(TICK_SECONDS):
                    with suppress(TimeoutError):
                        delivery = consumer.get(TICK_SECONDS)
                        self._events.put(partial(self._offered, delivery))

    def _has_room_soon(self) -> bool:
        """Among short tasks a worker is full for moments, and a new connection takes longer than they do."""
        return not self._is_full and time.monotonic() - self._ended_at < WAIT_SECONDS

    def _on_reply(self, properties: BasicProperties, body: bytes) -> None:
        with suppress(ValueError):
            self._events.put(partial(self._replied, unpacked(properties.type, body), properties.user_id))

    def _on_result(self, result: Result) -> None:
        self._events.put(partial(self._ended, result))

    def _offered(self, delivery: Delivery) -> None:
        try:
            offer = decode(delivery.properties.type, delivery.body)
            if not isinstance(offer, Offer):
                raise ValueError("no offer")
            if offer.function or offer.environment or offer.secrets:  # every worker's account may publish there
                raise ValueError("only the scheduler's direct offers may have a function, an environment or secrets")
            if offer.reserved_at is not None:
                raise ValueError("only the scheduler's direct offers may bring a reservation")
        except ValueError as error:
            log.warning("a message in %s goes to the dead letters: %s", delivery.queue, error)
            with suppress(DeliveryLost):
                delivery.reject()
            return
        if self._is_full:  # it was under way when the disk filled up
            with suppress(DeliveryLost):
                delivery.reject(requeue=True)
            return
        self._deliveries[offer.ticket] = delivery
        self._do(self._assignments.offered(offer, time.monotonic()))


def protections(in_place: bool = False) -> str:
    """What keeps tasks within their limits here, in words."""
    user = "a user for each slot" if os.geteuid() == 0 and not in_place else "the worker's own user"
    return f"{user}; setrlimit and polling; no cgroup or PID namespace for a task"
