"""The process of a scheduler. One of them leads; the others wait for its end.

The leader reads its inbox in batches: all that has come until now is decided and recorded in one transaction, then
answered, then acknowledged. Whatever is lost in between is said again by a worker.
"""

import logging
import queue
import time
import uuid
from collections import defaultdict
from collections.abc import Container, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from threading import Event, Thread

import psycopg

from rmqcluster.client.consumer import Consumer, Delivery
from rmqcluster.client.errors import Full, Refused
from rmqcluster.client.publisher import BasicProperties, Publisher, Receipt
from rmqcluster.client.reply_watch import ReplyWatch
from rmqcluster.client.servers import Servers
from rmqcluster.cluster.core.task_health import TaskState
from rmqcluster.errors import RmqclusterError, StoreUnavailable
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Task
from rmqcluster.tasks.protocol.bundles import BUNDLE, packed
from rmqcluster.tasks.protocol.messages import BarrierMarker, Offer, TaskMessage, encode
from rmqcluster.tasks.protocol.queues import DEAD, INBOX, OFFERS, routing_key
from rmqcluster.tasks.scheduling.health import HealthProbe, read_facts
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.inbox import AT_ONCE, Inbox, acknowledge, share_of_round
from rmqcluster.tasks.scheduling.leader import Leader
from rmqcluster.tasks.scheduling.metrics import served
from rmqcluster.tasks.scheduling.rounds import AddressClosed, Dispatch, Reply
from rmqcluster.tasks.scheduling.rules import Undelivered
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage import origin, roles
from rmqcluster.tasks.storage.database import Connection, Deposed, connect, migrate, translated
from rmqcluster.tasks.storage.schema import WAKE

log = logging.getLogger("rmqcluster.scheduler")

TICK_SECONDS = 0.25
POLL_SECONDS = 0.5  # between two tries to lead
OFFER_SECONDS = 60.0
REPLY_SECONDS = 5.0
CLOSE_SECONDS = 1.0  # what is not sent by then is sent by the next leader
# The broker takes the inbox back from a hung leader after two to three times as long. That outlasts a stall, but
# comes before the next leader ends a lease: the hung one may hold the result of that task.
HEARTBEAT_SECONDS = 5
REPLIES = "amq.rabbitmq.reply-to."  # nothing else is answered: any queue could be named there


Arrival = Delivery | Undelivered | AddressClosed | Refused | None  # None: look into the database


class Scheduler:
    """Works from `run` until `stop` is called, from any thread or signal handler."""

    def __init__(
        self,
        database: str,
        servers: Servers,
        retention_days: int,
        metrics_at: tuple[str, int] | None = None,
        role: roles.ApplicationRole | None = None,
    ) -> None:
        self._database, self._servers, self._retention_days = database, servers, retention_days
        self._metrics_at, self._role = metrics_at, role
        self._me, self._account = uuid.uuid4().hex, servers.listed[0].user
        self._stopping, self._at_once = Event(), AT_ONCE
        self._arrived: queue.SimpleQueue[Arrival] = queue.SimpleQueue()
        self._health = HealthProbe(lambda: read_facts(database), self._me)

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        """Raises ConfigurationError for a database of a newer version, and for a port that is taken."""
        with served(self._database, self._me, self._metrics_at, self._health):
            if self._metrics_at is not None:
                Thread(target=self._health.run, args=(self._stopping,), name="health", daemon=True).start()
            self._work()

    def _work(self) -> None:
        trouble, is_ready = "", False
        while not self._stopping.is_set():
            try:
                if not is_ready:
                    migrate(self._database)
                    is_ready = True
                self._serve()
                trouble = ""
            except (StoreUnavailable, Deposed, Full, Refused) as error:  # an account or its password may come later
                is_ready = not isinstance(error, StoreUnavailable)  # what comes back may be another database
                if isinstance(error, StoreUnavailable):
                    self._health.note_failure(TaskState.NO_DATABASE, str(error))
                elif not isinstance(error, Deposed):
                    self._health.note_failure(TaskState.NO_BROKER, str(error))
                if str(error) != trouble:
                    trouble = str(error)
                    log.warning("%s; tasks that run go on, new ones wait", trouble)
            self._stopping.wait(POLL_SECONDS)

    def _serve(self) -> None:
        """Lead, as soon as nobody else does."""
        with closing(connect(self._database, "rmqcluster scheduler")) as connection:
            store = PostgresStore(connection, self._me, self._account)
            while not store.lead():
                if self._stopping.wait(POLL_SECONDS):
                    return
            log.info("this scheduler leads now")
            with ExitStack() as ends:
                self._arrived = queue.SimpleQueue()
                publisher = Publisher(self._servers, in_flight=10_000, name="scheduler")
                ends.callback(publisher.close, CLOSE_SECONDS)
                consumers: dict[str, Consumer] = {}
                for name in (INBOX, DEAD):
                    servers = self._servers.with_heartbeat(HEARTBEAT_SECONDS)
                    consumer = Consumer(name, servers, prefetch=AT_ONCE, name=f"scheduler {name}")
                    consumers[name] = consumer
                    ends.callback(consumer.close, CLOSE_SECONDS)
                    Thread(target=self._take, args=(consumer, self._arrived), name=name, daemon=True).start()
                self._health.has_broker = lambda: consumers[INBOX].server is not None
                listening = ends.enter_context(closing(connect(self._database, "rmqcluster scheduler listens")))
                Thread(target=self._listen, args=(listening, self._arrived), name="listen", daemon=True).start()
                ended = Event()
                ends.callback(ended.set)
                Thread(
                    target=origin.watch, args=(self._database, self._servers, ended), name="origin", daemon=True
                ).start()
                Thread(target=roles.provide, args=(self._database, self._role, ended), name="role", daemon=True).start()
                self._lead(store, publisher, Upkeep(connection, self._retention_days), self._watch_workers(ended))
            store.resign()

    def _watch_workers(self, ended: Event) -> ReplyWatch:
        watch, arrived = ReplyWatch(self._servers, "scheduler watches workers"), self._arrived
        arguments = lambda address: arrived.put(AddressClosed(address)), ended
        Thread(target=watch.run, args=arguments, name="workers", daemon=True).start()
        return watch

    def _lead(self, store: PostgresStore, publisher: Publisher, upkeep: Upkeep, watch: ReplyWatch) -> None:
        leader, inbox = Leader(store, self._account, time.monotonic()), Inbox()
        while not self._stopping.is_set():
            if self._arrived.qsize() < self._at_once:
                self._stopping.wait(leader.gather_seconds)
            deliveries, undelivered, is_woken = self._collect(leader)
            try:
                heard = inbox.read([one for one in deliveries if one.queue == INBOX], leader.refused)
                undelivered += upkeep.bury([one for one in deliveries if one.queue == DEAD])
                acts = leader.work(heard, time.monotonic(), undelivered, is_woken)
            except RmqclusterError:
                raise
            except Exception as bug:
                self._set_aside(deliveries, bug, upkeep)
                return
            self._at_once = min(AT_ONCE, 2 * self._at_once)
            self._send(acts, leader.bundle_takers, store, publisher)
            watch.addresses = {to: is_urgent for to, is_urgent in leader.watched.items() if to.startswith(REPLIES)}
            upkeep.keep_logs(heard)
            inbox.settle(leader.unrecorded)
            for delivery in deliveries:
                if delivery.queue == DEAD:
                    acknowledge(delivery)
            upkeep.tick(publisher)
            upkeep.note_refusals(leader.refused)

    def _set_aside(self, deliveries: Sequence[Delivery], bug: Exception, upkeep: Upkeep) -> None:
        """No message may stop all schedulers for good: the one at fault is found by taking them one by one."""
        log.error("a bug, with %d messages: %r", len(deliveries), bug, exc_info=bug)
        if len(deliveries) == 1:
            upkeep.keep(deliveries[0])
            acknowledge(deliveries[0])
        self._at_once = 1

    def _collect(self, leader: Leader) -> tuple[list[Delivery], list[Undelivered], bool]:
        """All that has come as soon as there is something to do, and if the database has news. Raises `Refused`."""
        found: list[Delivery] = []
        undelivered: list[Undelivered] = []
        is_woken, share = False, 0.0
        with suppress(queue.Empty):
            one = self._arrived.get(timeout=TICK_SECONDS)
            while True:
                if isinstance(one, Refused):
                    raise one
                if isinstance(one, Delivery):
                    found.append(one)
                    share += share_of_round(one)
                elif isinstance(one, AddressClosed):
                    log.info("a worker has closed its connection; its idempotent tasks run elsewhere unless it returns")
                    leader.note_closed(one.address, time.monotonic())
                elif one is not None:
                    undelivered.append(one)
                else:
                    is_woken = True
                if len(found) >= self._at_once or share >= 1:
                    break
                one = self._arrived.get_nowait()
        return found, undelivered, is_woken

    def _send(
        self,
        acts: Sequence[Reply | Dispatch | BarrierMarker],
        bundle_takers: Container[str],
        store: PostgresStore,
        publisher: Publisher,
    ) -> None:
        """What goes to one worker may be lost: it claims again, and the leader repeats a direct offer."""
        offered = [act.task.id for act in acts if isinstance(act, Dispatch)]
        inputs, direct = store.inputs(offered) if offered else {}, defaultdict[str, list[TaskMessage]](list)
        for act in acts:
            if isinstance(act, BarrierMarker):
                properties = BasicProperties(type=act.kind, user_id=self._account)
                publisher.publish("", INBOX, encode(act), properties, timeout=OFFER_SECONDS)
            elif isinstance(act, Reply):
                direct[act.to].append(act.message)
            elif act.task.id in inputs:  # else the database was restored just now
                offer = _offer_of(act.task, store.definition(act.task.name), *inputs[act.task.id], act.reserved_at)
                if act.task.needs is None:
                    self._queue(offer, act.task, publisher)
                else:
                    direct[act.to].append(offer)
        for to in filter(lambda to: to.startswith(REPLIES), direct):
            bundles = ((BUNDLE, body) for body in packed(direct[to]))
            for kind, body in bundles if to in bundle_takers else ((one.kind, encode(one)) for one in direct[to]):
                properties = BasicProperties(type=kind, user_id=self._account)
                publisher.publish("", to, body, properties, timeout=REPLY_SECONDS, mandatory=False)

    def _queue(self, offer: Offer, task: Task, publisher: Publisher) -> None:
        """Tried for a minute; then it is offered again."""
        properties = BasicProperties(type=offer.kind, message_id=str(task.ticket))
        where = routing_key(task.tier, task.priority)
        arrived = self._arrived

        def hear(sent: "Future[Receipt]") -> None:
            if sent.exception() is not None:
                arrived.put(Undelivered(task.ticket, f"not offered: {sent.exception()}"[:500]))

        publisher.publish(OFFERS, where, encode(offer), properties, timeout=OFFER_SECONDS).add_done_callback(hear)

    # ---- on other threads ----

    @staticmethod
    def _take(consumer: Consumer, arrived: "queue.SimpleQueue[Arrival]") -> None:
        try:
            for delivery in consumer:
                arrived.put(delivery)
        except Refused as error:
            arrived.put(error)

    @staticmethod
    def _listen(connection: Connection, arrived: "queue.SimpleQueue[Arrival]") -> None:
        """Until the connection is closed; without it the leader looks a few times a second."""
        with suppress(StoreUnavailable, psycopg.Error), translated():
            connection.execute(f"listen {WAKE}")
            for _ in connection.notifies():
                arrived.put(None)


def _offer_of(task: Task, definition: Definition, payload: bytes, key: str, reserved_at: float | None = None) -> Offer:
    variables = tuple(f"{name}={value}" for name, value in definition.environment.items())
    how = definition.function, variables, definition.secrets, task.has_retries, task.concurrency, task.failures
    start = reserved_at, task.is_idempotent
    return Offer(task.ticket, task.name, definition.run, key, definition.limits, payload, *how, *start)
