"""Programs that know nothing of queue types, and have to work on a cluster with its default settings.

Each runs in a process of its own, whose environment has only what `up` prints for an application. They are this module
itself: `python -m` runs one, and `celery -A` finds its `app`.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pika
from celery import Celery
from kombu.transport import pyamqp
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import AMQPError

PROJECT = Path(__file__).parents[2]
MODULE = "tests.support.unconfigured_programs"
PATIENCE_SECONDS = 180.0  # tests.support.common is not imported, so that the programs load nothing of rmqcluster
PERSISTENT = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
DELAYED_JOBS = 40
PLAIN_QUEUES = [f"plain.{number}" for number in range(6)]  # behind a proxy, each member gets some of the declarations
PLAIN_MESSAGES = [str(number).encode() for number in range(50)]

GLOBAL_QOS = "CELERY_USES_GLOBAL_QOS"

app = Celery("ordinary")
if GLOBAL_QOS in os.environ:  # Earlier releases of kombu answer this for every RabbitMQ from 3.3 on.
    pyamqp.Transport.qos_semantics_matches_spec = lambda *_: False


def run_unconfigured_programs(
    environment: Mapping[str, str], wipe_a_member: Callable[[], None] | None = None, before: Sequence[str] = ()
) -> None:
    """Run pika's tutorials, Celery, a priority queue and a delay queue, and fail unless each gets all its messages.

    `environment` has AMQP_URL, CELERY_BROKER_URL and whatever TLS needs. `wipe_a_member` is called while plain durable
    queues hold confirmed messages. It destroys a member's data, preferably of the one in AMQP_URL, and returns when
    the cluster is whole again. The programs delete their queues, so they can run again. `before` may enter a namespace.
    """
    for program in (tutorials, priorities, delayed_jobs, celery_tasks, celery_with_global_qos, fill_plain_queues):
        _run(program, environment, before)
    if wipe_a_member is not None:
        wipe_a_member()
    _run(empty_plain_queues, environment, before)


def _run(program: Callable[[], None], environment: Mapping[str, str], before: Sequence[str]) -> None:
    done = subprocess.run(
        [*before, sys.executable, "-m", MODULE, program.__name__],
        env={"PATH": os.defpath, **environment},
        cwd=PROJECT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=3 * PATIENCE_SECONDS,
        check=False,
    )
    assert done.returncode == 0, f"{program.__name__} failed:\n{done.stdout[-6000:]}"


@contextmanager
def _channel() -> Iterator[BlockingChannel]:
    with pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def _received(channel: BlockingChannel, queue: str, count: int) -> list[bytes]:
    """Consume and acknowledge `count` messages, or those that arrive before patience runs out."""
    bodies = []
    for delivery, _, body in channel.consume(queue, inactivity_timeout=PATIENCE_SECONDS):
        if delivery is not None:
            bodies.append(body)
            channel.basic_ack(delivery.delivery_tag)
        if delivery is None or len(bodies) == count:
            break
    channel.cancel()
    return bodies


def _await(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"it never happened that {what}"
        time.sleep(0.1)


def tutorials() -> None:
    """Hello World, work queues, the three kinds of subscription, and RPC. Both sides declare what they use."""
    with _channel() as sender, _channel() as receiver:
        receiver.basic_qos(prefetch_count=1)
        for queue, durable in (("hello", False), ("task_queue", True)):
            sender.queue_declare(queue, durable=durable)
            sender.basic_publish("", queue, b"Hello World!", PERSISTENT)
            receiver.queue_declare(queue, durable=durable)
            assert _received(receiver, queue, 1) == [b"Hello World!"], queue
            sender.queue_delete(queue)
        for kind, binding in (("fanout", ""), ("direct", "kern.error"), ("topic", "kern.*")):
            receiver.exchange_declare(f"{kind}_logs", kind)
            queue = receiver.queue_declare("", exclusive=True).method.queue
            receiver.queue_bind(queue, f"{kind}_logs", binding)
            _publish_once_routed(sender, f"{kind}_logs", "kern.error", b"logged")
            assert _received(receiver, queue, 1) == [b"logged"], kind
            receiver.exchange_delete(f"{kind}_logs")
        receiver.queue_declare("rpc_queue")
        replies = sender.queue_declare("", exclusive=True).method.queue
        _publish_once_routed(sender, "", "rpc_queue", replies.encode())
        (reply_to,) = _received(receiver, "rpc_queue", 1)
        _publish_once_routed(receiver, "", reply_to.decode(), b"832040")
        assert _received(sender, replies, 1) == [b"832040"]
        receiver.queue_delete("rpc_queue")


def _publish_once_routed(channel: BlockingChannel, exchange: str, key: str, body: bytes) -> None:
    """Publish to what another connection has just declared, which this one's member may learn a moment later."""

    def is_routed() -> bool:
        try:
            channel.basic_publish(exchange, key, body, mandatory=True)
        except pika.exceptions.UnroutableError:
            return False
        return True

    if exchange:
        channel.exchange_declare(exchange, exchange.removesuffix("_logs"))
    _await(is_routed, f"a message for {key} is routed")


def priorities() -> None:
    """Ten levels of priority, each of which overtakes those below it."""
    with _channel() as sender, _channel() as receiver:
        for channel in (sender, receiver):
            channel.queue_declare("urgent", durable=True, arguments={"x-max-priority": 10})
        for priority in range(10):
            sender.basic_publish("", "urgent", b"%d" % priority, pika.BasicProperties(priority=priority))
        assert _received(receiver, "urgent", 10) == [b"%d" % priority for priority in reversed(range(10))]
        sender.queue_delete("urgent")


def delayed_jobs() -> None:
    """Symfony's and Laravel's delay: a queue that expires, and that is declared again before each job is published."""
    delay = {
        "x-message-ttl": 5000,
        "x-expires": 10000,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "jobs",
    }
    jobs = [b"%d" % number for number in range(DELAYED_JOBS)]
    with _channel() as channel:
        channel.queue_declare("jobs", durable=True)
        for job in jobs:
            channel.queue_declare("jobs.delay.5000", durable=True, arguments=delay)
            channel.basic_publish("", "jobs.delay.5000", job, PERSISTENT)
            channel.connection.sleep(0.4)  # The jobs have to be spread over more than the queue's expiry.
        arrived = _received(channel, "jobs", len(jobs))
        assert arrived == jobs, f"{len(arrived)} of {len(jobs)} jobs arrived"
        channel.queue_delete("jobs")
        channel.queue_delete("jobs.delay.5000")


@app.task(name="touch")
def touch(path: str) -> None:
    Path(path).touch()


def celery_with_global_qos() -> None:
    """An older worker, which raises its prefetch of 8 for each task that it holds for later."""
    os.environ[GLOBAL_QOS] = "1"
    celery_tasks(tasks_for_tomorrow=20)


def celery_tasks(tasks_for_tomorrow: int = 3) -> None:
    """A worker without any setting runs tasks at once and after a countdown, and answers remote control."""
    with TemporaryDirectory() as name:
        early, now, soon, never = (Path(name, file) for file in ("early", "now", "soon", "never"))
        touch.delay(str(early))  # so it is not the worker that declares the queue
        worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", MODULE, "worker", "--concurrency=2"])
        try:
            _await(lambda: early.exists() or worker.poll() is not None, "the worker runs a task")
            assert worker.poll() is None, "the worker has exited"
            _await(lambda: app.control.ping(limit=1), "the worker answers a ping")
            for _ in range(tasks_for_tomorrow):
                touch.apply_async([str(never)], countdown=86400)
            touch.apply_async([str(soon)], countdown=1)
            touch.delay(str(now))
            _await(lambda: now.exists() and soon.exists(), "the tasks behind those for tomorrow run")
            assert not never.exists()
        finally:
            worker.terminate()
            try:
                worker.wait(PATIENCE_SECONDS)
            finally:
                worker.kill()
    with app.connection_for_write() as connection:
        connection.default_channel.queue_delete("celery")


def fill_plain_queues() -> None:
    for queue in PLAIN_QUEUES:
        with _channel() as channel:
            channel.queue_declare(queue, durable=True)
            for body in PLAIN_MESSAGES:
                channel.basic_publish("", queue, body, PERSISTENT)


def empty_plain_queues() -> None:
    def is_served() -> bool:
        try:
            with _channel():
                return True
        except (AMQPError, OSError):  # A proxy needs a moment to notice that a member is back.
            return False

    _await(is_served, "the cluster accepts a connection")
    for queue in PLAIN_QUEUES:
        with _channel() as channel:
            held = channel.queue_declare(queue, durable=True).method.message_count
            assert held == len(PLAIN_MESSAGES), f"{queue} has {held} of {len(PLAIN_MESSAGES)} confirmed messages"
            assert _received(channel, queue, held) == PLAIN_MESSAGES
            channel.queue_delete(queue)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
