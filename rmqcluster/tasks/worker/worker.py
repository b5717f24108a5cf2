"""The worker's main loop: it takes offers, runs the tasks in its slots, and reports to the scheduler.

The scheduler *offers* a task, through the queues of a tier or directly to this worker's reply address. The worker
*claims* it, and starts it when the scheduler has *granted* the claim. A *ticket* identifies one attempt at a task.

`Assignments` decides what to do about each event, and `Worker` carries that out. All of this happens on one thread. The
other threads (the consumer of offers, the publisher and the slots) hand it their events as callbacks in a queue.
"""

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
from rmqcluster.client.errors import DeliveryLost, Full, Nacked, Refused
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
SECRETS_SECONDS = 0.5  # how often the directory of secrets is listed
DRAIN_LOG_SECONDS = 30.0
# A draining worker gives up after this long without a broker, because its tasks' leases have long expired by
# then.
CUT_OFF_SECONDS = 60.0
REPORT_SECONDS = 2.0  # between two regular reports
REPORT_LIVES_SECONDS = 20.0  # the TTL of a report
CLOSE_SECONDS = 5.0
REFUSED_SECONDS = 5.0  # the pause before the consumer of offers is started again
LAST_WORDS_SECONDS = 5.0  # how long after the drain the worker still tries to send results
OFFERS_HEARTBEAT_SECONDS = 8  # A broker requeues a hung worker's offers after two to three times this AMQP heartbeat.
NO_COPIES_SECONDS = 600.0  # how long results go without a copy after one was refused
PREFETCH = 10
ABILITIES = (VALUES, CONCURRENCY, RESERVED_OFFERS, IDEMPOTENT)
DISK_FULL = "takes no tasks while its disk is full"


@dataclass(frozen=True, slots=True)
class WorkerSettings:
    """What a worker may run, and how."""

    tier: str
    slots: int
    directory: Path  # holds the executables that may be run
    stop_seconds: float = 8.0  # how long running tasks may go on once the worker is stopping
    modules: tuple[str, ...] = ()  # the modules whose functions may be run
    secrets: Path | None = None  # a directory with one file for each secret
    scheduler_user: str = "scheduler"  # the account whose direct offers are taken
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)  # variables for the imports and tasks
    in_place: bool = False  # for development: functions get this process's user, variables and directory
    on_run: Callable[[Offer | Result], object] = lambda _: None  # called when a task starts, and when it ends


class Worker:
    """A worker. `run` works until `stop` is called, which any thread or signal handler may do."""

    def __init__(self, settings: WorkerSettings, servers: Servers) -> None:
        self._settings = settings
        self._servers = servers
        self._id = uuid.uuid4().hex
        self._name = socket.gethostname()
        self._account = servers.listed[0].user  # The broker refuses a message with any other `user_id`.
        self._assignments = Assignments(self._id, settings.slots)
        self._events: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._deliveries: dict[Ticket, Delivery] = {}  # offers from the queues that are not yet acknowledged
        self._unsent: list[Result | Release] = []  # failed to publish, and sent again with the next regular report
        self._outbox: list[TaskClaim | Result | Release] = []  # waiting for the next `_flush`
        self._temp_directory = Path(tempfile.gettempdir())
        self._is_disk_full = False
        self._secrets = secret_names(settings.secrets)
        self._secrets_at = 0.0  # when the directory of secrets is listed next
        # The parts of the last report that must be reported at once when they change.
        self._reported_state: tuple[object, ...] = ()
        self._report_at = self._log_at = self._connected_at = 0.0
        self._drain_ends_at = math.inf  # infinite until the drain begins
        self._last_task_ended_at = -math.inf
        self._copies_from = -math.inf  # until then, results get no copy for subscribers
        self._is_hurried = self._has_warned = False
        self._stopping = Event()
        self._wants_offers = Event()  # set while there is room for an offer from the queues
        self._slots = Slots(
            settings.slots,
            self._id,
            settings.directory,
            self._on_result,
            settings.modules,
            settings.secrets,
            environment=settings.environment,
            in_place=settings.in_place,
        )
        self._publisher = Publisher(servers, name=f"worker {self._name}", on_reply=self._on_reply, best_effort=True)

    def stop(self) -> None:
        """Take no more tasks, give back those that have not started, and let the others go on for `stop_seconds`."""
        self._stopping.set()

    def stop_now(self) -> None:
        """Stop without waiting: end the running tasks, and give them back to the scheduler."""
        self._is_hurried = True
        if not self._stopping.is_set():
            self.stop()

    def run(self) -> None:
        """Take and run tasks on this thread, until the worker has been stopped and has drained."""
        slots = self._settings.slots
        tier = self._settings.tier
        log.info("worker %s: %d slots of tier %s; %s", self._name, slots, tier, protections(self._settings.in_place))
        if self._slots.functions:
            log.info("functions: %s", printable(", ".join(self._slots.functions)))
        Thread(target=self._take, name="offers", daemon=True).start()
        try:
            self._work()
        finally:  # Even after an error, leave no task running whose result nobody would report.
            self._stopping.set()
            self._wants_offers.set()
            self._slots.close()
            self._publisher.close(CLOSE_SECONDS)

    def _work(self) -> None:
        """Handle events and tick regularly, until the drain is complete or its time has run out."""
        tick_at = 0.0
        while not self._assignments.is_done:
            with suppress(queue.Empty):
                self._events.get(timeout=max(0.0, tick_at - time.monotonic()))()
            # Handle all waiting events first, so that their messages are sent together.
            for _ in range(self._events.qsize()):
                self._events.get()()
            now = time.monotonic()
            if now > self._drain_ends_at + LAST_WORDS_SECONDS:
                log.warning("the results of some tasks could not be sent: they run again if their definitions allow it")
                return
            if now >= tick_at or self._stopping.is_set():
                tick_at = now + TICK_SECONDS
                self._tick(now)
                self._flush()
            elif not self._may_gather():
                self._flush()
            wants_offers = self._assignments.has_room(now) and not self._is_disk_full
            if wants_offers != self._wants_offers.is_set():
                if wants_offers:
                    self._wants_offers.set()
                else:
                    self._wants_offers.clear()

    def _tick(self, now: float) -> None:
        """Do the periodic work: drain, time out waiting tasks, check the disk and secrets, and report if due."""
        if self._stopping.is_set():
            self._drain(now)
        self._do(self._assignments.tick(now))
        self._look_at_disk()
        if now >= self._secrets_at:
            self._secrets = secret_names(self._settings.secrets)
            self._secrets_at = now + SECRETS_SECONDS
        report = self._report(now)
        # The scheduler knows of each definition's first shared slot, so only further ones are news to it.
        extra_slots = len(report.shared_slots) - len(set(report.shared_slots))
        # A new channel has a new address for replies, which the scheduler learns from a report.
        state = (
            report.slots,
            report.trusts,
            report.secrets,
            report.draining,
            extra_slots,
            self._publisher.channels_opened,
        )
        if state != self._reported_state or now >= self._report_at:
            self._reported_state = state
            self._flush()  # A claim in the report must not overtake the result that has freed its slot.
            self._publish_report(report)
        if now >= self._report_at:
            self._report_at = now + REPORT_SECONDS
            unsent = self._unsent
            self._unsent = []
            self._do([Send(message) for message in unsent])

    def _drain(self, now: float) -> None:
        """Begin or continue the drain: wait for the running tasks, and end them when the time is up."""
        if self._drain_ends_at == math.inf:
            self._drain_ends_at = now + self._settings.stop_seconds
            self._connected_at = now
            self._do(self._assignments.stop())
        if self._publisher.server is not None:
            self._connected_at = now
        elif now - self._connected_at > CUT_OFF_SECONDS and now < self._drain_ends_at:
            log.warning("draining: no broker was reached for %g s", CUT_OFF_SECONDS)
            self._drain_ends_at = now
        if self._is_hurried:
            self._drain_ends_at = min(self._drain_ends_at, now)
        if now >= self._drain_ends_at:
            if acts := self._assignments.end_all():
                log.warning("draining is over: ending %s", self._running_tasks_text())
            self._do(acts)
        elif now >= self._log_at and self._assignments.running:
            self._log_at = now + DRAIN_LOG_SECONDS
            remaining = self._drain_ends_at - now
            log.info(
                "draining: waiting up to %.0f s for %s; a second signal ends that now",
                remaining,
                self._running_tasks_text(),
            )
        elif now >= self._log_at and self._unsent:
            self._log_at = now + DRAIN_LOG_SECONDS
            log.info("draining: waiting up to %.0f s for a broker to take the last results", self._drain_ends_at - now)

    def _running_tasks_text(self) -> str:
        return printable(", ".join(f"{offer.name} {offer.ticket.task}" for offer in self._assignments.running))

    def _look_at_disk(self) -> None:
        """Check whether the temporary directory is full, and log a change.

        Tasks fail fast on a full disk, so this worker would get most of them, and use up their tries.
        """
        was_full = self._is_disk_full
        self._is_disk_full = is_full(self._temp_directory)
        if self._is_disk_full != was_full:
            log.warning(
                "%s: this worker %s", self._temp_directory, DISK_FULL if self._is_disk_full else "has room again"
            )

    def _do(self, acts: Sequence[Act]) -> None:
        """Carry out what `Assignments` has decided. Messages are only queued; `_flush` publishes them."""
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
        """Tell whether the outbox may wait for more results, until the next tick at most.

        Results that arrive together cost the brokers a single write to their disks.
        """
        return self._assignments.can_go_on and all(isinstance(message, Result) for message in self._outbox)

    def _flush(self) -> None:
        """Publish the outbox. Results are sent before the claims for the slots that they have freed."""
        messages = self._outbox
        self._outbox = []
        bundled = list[TaskClaim]()
        for message in sorted(messages, key=lambda queued: isinstance(queued, TaskClaim)):
            # A claim without an unacknowledged delivery is for a direct offer or a reserved task. It can go into
            # a bundle (one AMQP message with many claims), since a scheduler that has those features also reads
            # bundles.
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
        # The CC header adds a second routing key, which leads nowhere unless a subscriber's queue is bound to it.
        if isinstance(message, Result) and time.monotonic() >= self._copies_from:
            outcome = "failed" if message.error else "success"
            properties.headers = {"CC": [f"results.copy.{outcome}.{message.name}"]}
        self._publish(f"scheduler.{message.kind}", encode(message), properties, [message])

    def _publish(
        self, key: str, body: bytes, properties: BasicProperties, messages: Sequence[TaskClaim | Result | Release]
    ) -> None:
        """Publish a body that contains `messages`, and let the main loop handle the confirm or the failure."""
        # `WORDS` is the exchange for all that workers tell the scheduler.
        confirmation = self._publisher.publish(WORDS, key, body, properties)
        confirmation.add_done_callback(lambda future: self._events.put(partial(self._handle_confirm, messages, future)))

    def _handle_confirm(
        self, messages: Sequence[TaskClaim | Result | Release], confirmation: "Future[Receipt]"
    ) -> None:
        """Pass confirmed messages on to `Assignments`, or keep failed results and releases to send them again.

        The scheduler recognises a duplicate by its ticket. A failed claim is not kept, because reports repeat it.
        """
        error = confirmation.exception()
        for message in messages:
            if error is None:
                self._do(self._assignments.confirmed(message, time.monotonic()))
            elif not isinstance(message, TaskClaim):
                log.warning("a result is sent again: %s", error)
                self._unsent.append(message)
                if isinstance(error, Nacked):  # A subscriber's full queue must not hold up the tasks.
                    self._copies_from = time.monotonic() + NO_COPIES_SECONDS

    def _settle(self, ticket: Ticket) -> None:
        """Acknowledge this ticket's offer, if it came from a queue and is still unacknowledged."""
        delivery = self._deliveries.pop(ticket, None)
        if delivery is not None:
            delivery.ack()

    def _report(self, now: float) -> WorkerReport:
        """Build the report of what this worker can run and which tasks it holds, without their logs."""
        settings = self._settings
        granted = self._assignments.granted
        claimed = self._assignments.claimed
        if self._is_disk_full:
            slots = 0
            description = DISK_FULL
        else:
            slots = settings.slots
            description = protections(settings.in_place)
        if draining := self._drain_ends_at < math.inf:
            # Report only the slots in use: the leading scheduler counts all tasks against the slots of all
            # workers.
            slots = self._assignments.load
        trusts = "" if draining or self._is_disk_full else settings.scheduler_user
        return WorkerReport(
            worker=self._id,
            name=self._name,
            tier=settings.tier,
            slots=slots,
            granted=granted,
            claimed=claimed,
            at=now,
            protections=description,
            trusts=trusts,
            functions=self._slots.functions,
            secrets=self._secrets,
            draining=draining,
            reserved=self._assignments.reserved,
            abilities=ABILITIES,
            shared_slots=self._assignments.shared_slots,
        )

    def _publish_report(self, report: WorkerReport) -> None:
        """Publish the report to the scheduler with the running tasks' logs, and to the metrics exchange without.

        Only the newest report matters, so each one expires soon, and is dropped if the publisher is full.
        """
        with_logs = replace(report, logs=self._slots.logs.take(set(report.granted), report.at))
        expires = str(int(1000 * REPORT_LIVES_SECONDS))
        routes = (WORDS, "scheduler.report", REPLIES, with_logs), (METRICS, f"metrics.node.{self._name}", None, report)
        for exchange, key, reply_to, message in routes:
            properties = BasicProperties(type=report.kind, reply_to=reply_to, user_id=self._account, expiration=expires)
            with suppress(Full):
                self._publisher.publish(exchange, key, encode(message), properties, timeout=REPORT_SECONDS)

    def _handle_result(self, result: Result) -> None:
        self._settings.on_run(result)
        self._last_task_ended_at = time.monotonic()
        if result.error:
            self._look_at_disk()
        self._do(self._assignments.ended(result, self._last_task_ended_at))

    def _handle_reply(self, orders: Sequence[TaskMessage], sender: str | None) -> None:
        """Handle what has arrived at this worker's reply address: grants, drops and direct offers."""
        for order in orders:
            if isinstance(order, Grant | Drop):
                self._do(self._assignments.heard(order, time.monotonic()))
            elif isinstance(order, Offer):
                self._handle_direct_offer(order, sender)

    def _handle_direct_offer(self, offer: Offer, sender: str | None) -> None:
        """Accept a direct offer if the scheduler's account has sent it.

        Any account can publish to the reply address, but the broker lets none put another's name in `user_id`.
        """
        trusted = self._settings.scheduler_user
        if sender == trusted:
            if not self._is_disk_full:  # Otherwise the scheduler takes the offer back after the next report.
                self._do(self._assignments.offered(offer, time.monotonic()))
        elif not self._has_warned:
            self._has_warned = True
            log.warning(
                "an offer from the account %s is ignored: RMQCLUSTER_SCHEDULER_USER is %s; set it to the scheduler's",
                printable(str(sender or "(none)"), 100),
                trusted,
            )

    # ---- the consumer of offers and the callbacks, which run on other threads (except `_offered`) ----

    def _take(self) -> None:
        """Consume offers whenever there is room, until the worker stops.

        A worker that stays full has no consumer, because its prefetch would keep offers from other workers.
        """
        last_error = ""
        while not self._stopping.is_set():
            self._wants_offers.wait()
            if self._stopping.is_set():
                return
            try:
                self._take_offers()
            except (Refused, RuntimeError) as error:
                # Both may pass: the account may be created later, and a thread may be able to start later.
                log.log(logging.DEBUG if str(error) == last_error else logging.WARNING, "%s; trying again", error)
                last_error = str(error)
                self._stopping.wait(REFUSED_SECONDS)

    def _take_offers(self) -> None:
        """Connect to the tier's queues, and pass offers to the main loop for as long as there is room."""
        queues = queues_of(self._settings.tier)
        servers = self._servers.with_heartbeat(OFFERS_HEARTBEAT_SECONDS)
        with Consumer(queues, servers, prefetch=PREFETCH, name="offers") as consumer:
            while not self._stopping.is_set() and (self._wants_offers.is_set() or self._has_room_soon()):
                if self._wants_offers.wait(TICK_SECONDS):
                    with suppress(TimeoutError):
                        delivery = consumer.get(TICK_SECONDS)
                        self._events.put(partial(self._offered, delivery))

    def _has_room_soon(self) -> bool:
        """Tell whether a task has ended so recently that the consumer should stay connected.

        With short tasks a worker is full only for moments, and reconnecting would take longer than they do.
        """
        return not self._is_disk_full and time.monotonic() - self._last_task_ended_at < WAIT_SECONDS

    def _on_reply(self, properties: BasicProperties, body: bytes) -> None:
        with suppress(ValueError):
            self._events.put(partial(self._handle_reply, unpacked(properties.type, body), properties.user_id))

    def _on_result(self, result: Result) -> None:
        self._events.put(partial(self._handle_result, result))

    def _offered(self, delivery: Delivery) -> None:
        """Handle a delivery from the tier's queues, on the main thread. An invalid offer is dead-lettered."""
        try:
            offer = decode(delivery.properties.type, delivery.body)
            if not isinstance(offer, Offer):
                raise ValueError("no offer")
            # Every worker's account may publish to these queues, so their offers are not trusted with these fields.
            if offer.function or offer.environment or offer.secrets:
                raise ValueError("only the scheduler's direct offers may have a function, an environment or secrets")
            if offer.reserved_at is not None:
                raise ValueError("only the scheduler's direct offers may bring a reservation")
        except ValueError as error:
            log.warning("a message in %s goes to the dead letters: %s", delivery.queue, error)
            with suppress(DeliveryLost):
                delivery.reject()
            return
        if self._is_disk_full:  # The offer was already on its way when the disk filled up.
            with suppress(DeliveryLost):
                delivery.reject(requeue=True)
            return
        is_copy = offer.ticket in self._deliveries
        self._settle(offer.ticket)  # Keep the newest copy, since an older one's connection may have ended.
        self._deliveries[offer.ticket] = delivery
        if not is_copy:
            self._do(self._assignments.offered(offer, time.monotonic()))


def protections(in_place: bool = False) -> str:
    """Return a description, for operators, of what keeps tasks within their limits on this worker."""
    user = "a user for each slot" if os.geteuid() == 0 and not in_place else "the worker's own user"
    return f"{user}; setrlimit and polling; no cgroup or PID namespace for a task"
