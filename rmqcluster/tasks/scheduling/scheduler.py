"""The scheduler's process, with its connections and threads. One scheduler leads, and the others wait to take over.

The leader reads its inbox queue in batches, called *rounds*. Everything that has arrived is decided (see `leader`) and
recorded in one transaction, then answered, and only then acknowledged. Whatever is lost in between is repeated by a
worker. A *term* is one unbroken period as the leader.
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

from rmqcluster import __version__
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
from rmqcluster.tasks.scheduling.inbox import AT_ONCE, Inbox, share_of_round
from rmqcluster.tasks.scheduling.leader import Leader
from rmqcluster.tasks.scheduling.metrics import served
from rmqcluster.tasks.scheduling.rounds import AddressClosed, Dispatch, Reply
from rmqcluster.tasks.scheduling.rules import Undelivered
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage import origin, roles
from rmqcluster.tasks.storage.database import Connection, Deposed, connect, migrate, translated
from rmqcluster.tasks.storage.schema import WAKE

log = logging.getLogger("rmqcluster.scheduler")

TICK_SECONDS = 0.25  # the longest that a round waits for something to arrive
POLL_SECONDS = 0.5  # the pause between two tries to become the leader
OFFER_SECONDS = 60.0  # the timeout for publishing to a queue
REPLY_SECONDS = 5.0  # the timeout for publishing directly to a worker
CLOSE_SECONDS = 1.0  # how long closing may take; what is still unsent then is sent by the next leader
# The AMQP heartbeat of the consumers. The broker takes the inbox back from a hung leader after two to three times
# as long. That outlasts a short stall. It also comes before the next leader ends a lease, which matters because
# the hung leader may be holding that task's result.
HEARTBEAT_SECONDS = 5
# Only direct reply-to addresses are answered, because a sender could otherwise name any queue as its address.
REPLIES = "amq.rabbitmq.reply-to."


# What the other threads pass to the leader's loop. None means that the database has new work.
Arrival = Delivery | Undelivered | AddressClosed | Refused | None


class Scheduler:
    """A scheduler, which works from `run` until `stop` is called, from any thread or from a signal handler."""

    def __init__(
        self,
        database: str,
        servers: Servers,
        retention_days: int,
        metrics_at: tuple[str, int] | None = None,
        role: roles.ApplicationRole | None = None,
    ) -> None:
        self._database = database
        self._servers = servers
        self._retention_days = retention_days
        self._metrics_at = metrics_at
        self._role = role
        self._me = f"{uuid.uuid4().hex}/{__version__}"  # applications tell by this that it is later than 0.18
        self._account = servers.listed[0].user
        self._stopping = Event()
        self._at_once = AT_ONCE  # the most deliveries in a round; it drops to 1 after a bug, and then doubles
        self._arrived: queue.SimpleQueue[Arrival] = queue.SimpleQueue()
        self._health = HealthProbe(lambda: read_facts(database), self._me)

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        """Serve the metrics and schedule tasks until stopped.

        Raises ConfigurationError if the database has a newer schema, or if the metrics port is taken.
        """
        with served(self._database, self._me, self._metrics_at, self._health):
            if self._metrics_at is not None:
                Thread(target=self._health.run, args=(self._stopping,), name="health", daemon=True).start()
            self._work()

    def _work(self) -> None:
        """Migrate the schema and serve as a scheduler, and start over after each outage or loss of the leadership."""
        last_warning = ""
        is_migrated = False
        while not self._stopping.is_set():
            try:
                if not is_migrated:
                    migrate(self._database)
                    is_migrated = True
                self._serve()
                last_warning = ""
            except (StoreUnavailable, Deposed, Full, Refused) as error:
                # Even a refusal is retried, because the account or its password may only be set up later.
                is_migrated = not isinstance(error, StoreUnavailable)  # the database may return as another one
                if isinstance(error, StoreUnavailable):
                    self._health.note_failure(TaskState.NO_DATABASE, str(error))
                elif not isinstance(error, Deposed):
                    self._health.note_failure(TaskState.NO_BROKER, str(error))
                if str(error) != last_warning:
                    last_warning = str(error)
                    log.warning("%s; tasks that run go on, new ones wait", last_warning)
            self._stopping.wait(POLL_SECONDS)

    def _serve(self) -> None:
        """Wait until no other scheduler leads, then start the consumers and threads of a term, and lead until it
        ends.
        """
        with closing(connect(self._database, "rmqcluster scheduler")) as connection:
            store = PostgresStore(connection, self._me, self._account)
            while not store.lead():
                if self._stopping.wait(POLL_SECONDS):
                    return
            log.info("this scheduler leads now")
            with ExitStack() as cleanup:
                self._arrived = queue.SimpleQueue()
                publisher = Publisher(self._servers, in_flight=10_000, name="scheduler", best_effort=True)
                cleanup.callback(publisher.close, CLOSE_SECONDS)
                consumers: dict[str, Consumer] = {}
                for name in (INBOX, DEAD):
                    servers = self._servers.with_heartbeat(HEARTBEAT_SECONDS)
                    consumer = Consumer(name, servers, prefetch=AT_ONCE, name=f"scheduler {name}")
                    consumers[name] = consumer
                    cleanup.callback(consumer.close, CLOSE_SECONDS)
                    Thread(target=self._take, args=(consumer, self._arrived), name=name, daemon=True).start()
                self._health.has_broker = lambda: consumers[INBOX].server is not None
                listening = cleanup.enter_context(closing(connect(self._database, "rmqcluster scheduler listens")))
                Thread(target=self._listen, args=(listening, self._arrived), name="listen", daemon=True).start()
                ended = Event()
                cleanup.callback(ended.set)
                Thread(
                    target=origin.watch, args=(self._database, self._servers, ended), name="origin", daemon=True
                ).start()
                Thread(target=roles.provide, args=(self._database, self._role, ended), name="role", daemon=True).start()
                self._lead(store, publisher, Upkeep(connection, self._retention_days), self._watch_workers(ended))
            store.resign()

    def _watch_workers(self, ended: Event) -> ReplyWatch:
        """Start the thread that notices when a worker's reply address has gone, until the term has `ended`."""
        watch = ReplyWatch(self._servers, "scheduler watches workers")
        arrived = self._arrived
        arguments = lambda address: arrived.put(AddressClosed(address)), ended
        Thread(target=watch.run, args=arguments, name="workers", daemon=True).start()
        return watch

    def _lead(self, store: PostgresStore, publisher: Publisher, upkeep: Upkeep, watch: ReplyWatch) -> None:
        """Run rounds until the scheduler is stopped, or a bug ends the term."""
        leader = Leader(store, self._account, time.monotonic())
        inbox = Inbox()
        while not self._stopping.is_set():
            if self._arrived.qsize() < self._at_once:
                self._stopping.wait(leader.gather_seconds)
            deliveries, undelivered, is_woken = self._collect(leader)
            try:
                heard = inbox.read([delivery for delivery in deliveries if delivery.queue == INBOX], leader.refused)
                undelivered += upkeep.bury([delivery for delivery in deliveries if delivery.queue == DEAD])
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
                    delivery.ack()
            upkeep.tick(publisher)
            upkeep.note_refusals(leader.refused)

    def _set_aside(self, deliveries: Sequence[Delivery], bug: Exception, upkeep: Upkeep) -> None:
        """Deal with a round that has raised an unexpected exception, so that no message stops all schedulers for
        good.

        The next term begins with one message in a round, and doubles that number after each round that works. A message
        that fails in a round of its own is stored as a dead letter.
        """
        log.error("a bug, with %d messages: %r", len(deliveries), bug, exc_info=bug)
        if len(deliveries) == 1:
            upkeep.keep(deliveries[0])
            deliveries[0].ack()
        self._at_once = 1

    def _collect(self, leader: Leader) -> tuple[list[Delivery], list[Undelivered], bool]:
        """Wait briefly for something to arrive, and then take everything that has arrived, up to the size of a
        round.

        Returns the deliveries, the offers that could not be delivered, and whether the database has new work. Raises
        Refused if the broker has refused a consumer.
        """
        deliveries: list[Delivery] = []
        undelivered: list[Undelivered] = []
        is_woken = False
        share = 0.0
        with suppress(queue.Empty):
            arrival = self._arrived.get(timeout=TICK_SECONDS)
            while True:
                if isinstance(arrival, Refused):
                    raise arrival
                if isinstance(arrival, Delivery):
                    deliveries.append(arrival)
                    share += share_of_round(arrival)
                elif isinstance(arrival, AddressClosed):
                    log.info("a worker has closed its connection; its idempotent tasks run elsewhere unless it returns")
                    leader.note_closed(arrival.address, time.monotonic())
                elif arrival is not None:
                    undelivered.append(arrival)
                else:
                    is_woken = True
                if len(deliveries) >= self._at_once or share >= 1:
                    break
                arrival = self._arrived.get_nowait()
        return deliveries, undelivered, is_woken

    def _send(
        self,
        acts: Sequence[Reply | Dispatch | BarrierMarker],
        bundle_takers: Container[str],
        store: PostgresStore,
        publisher: Publisher,
    ) -> None:
        """Publish a round's markers, offers and replies.

        What goes directly to one worker may get lost. That is harmless: the worker repeats its claims, and the leader
        its direct offers.
        """
        offered = [act.task.id for act in acts if isinstance(act, Dispatch)]
        inputs = store.inputs(offered) if offered else {}
        direct = defaultdict[str, list[TaskMessage]](list)
        for act in acts:
            if isinstance(act, BarrierMarker):
                properties = BasicProperties(type=act.kind, user_id=self._account)
                publisher.publish("", INBOX, encode(act), properties, timeout=OFFER_SECONDS)
            elif isinstance(act, Reply):
                direct[act.to].append(act.message)
            elif act.task.id in inputs:  # it is missing only if the database has just been restored
                offer = _offer_of(act.task, store.definition(act.task.name), *inputs[act.task.id], act.reserved_at)
                if act.task.needs is None:
                    self._queue(offer, act.task, publisher)
                else:
                    direct[act.to].append(offer)
        for to in filter(lambda to: to.startswith(REPLIES), direct):
            if to in bundle_takers:
                bodies = ((BUNDLE, body) for body in packed(direct[to]))
            else:
                bodies = ((message.kind, encode(message)) for message in direct[to])
            for kind, body in bodies:
                properties = BasicProperties(type=kind, user_id=self._account)
                publisher.publish("", to, body, properties, timeout=REPLY_SECONDS, mandatory=False)

    def _queue(self, offer: Offer, task: Task, publisher: Publisher) -> None:
        """Publish an offer to the queue of its tier and priority.

        If that has not succeeded within a minute, the leader is told, and offers the task again.
        """
        properties = BasicProperties(type=offer.kind, message_id=str(task.ticket))
        key = routing_key(task.tier, task.priority)
        arrived = self._arrived

        def report_failure(confirmation: "Future[Receipt]") -> None:
            if confirmation.exception() is not None:
                arrived.put(Undelivered(task.ticket, f"not offered: {confirmation.exception()}"[:500]))

        publisher.publish(OFFERS, key, encode(offer), properties, timeout=OFFER_SECONDS).add_done_callback(
            report_failure
        )

    # These run on threads of their own.

    @staticmethod
    def _take(consumer: Consumer, arrived: "queue.SimpleQueue[Arrival]") -> None:
        """Pass a consumer's deliveries, or the broker's refusal of it, to the leader's loop."""
        try:
            for delivery in consumer:
                arrived.put(delivery)
        except Refused as error:
            arrived.put(error)

    @staticmethod
    def _listen(connection: Connection, arrived: "queue.SimpleQueue[Arrival]") -> None:
        """Wake the leader's loop at each notification of new work, until the connection is closed.

        If this fails, the leader still looks for work a few times a second.
        """
        with suppress(StoreUnavailable, psycopg.Error), translated():
            connection.execute(f"listen {WAKE}")
            for _ in connection.notifies():
                arrived.put(None)


def _offer_of(task: Task, definition: Definition, payload: bytes, key: str, reserved_at: float | None = None) -> Offer:
    """Build the message that offers the task's current attempt to a worker."""
    variables = tuple(f"{name}={value}" for name, value in definition.environment.items())
    return Offer(
        ticket=task.ticket,
        name=task.name,
        run=definition.run,
        key=key,
        limits=definition.limits,
        payload=payload,
        function=definition.function,
        environment=variables,
        secrets=definition.secrets,
        may_reserve=task.has_retries,
        concurrency=task.concurrency,
        failures=task.failures,
        reserved_at=reserved_at,
        is_idempotent=task.is_idempotent,
    )
