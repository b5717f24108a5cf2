"""Async tasks that mostly wait, on rmqcluster and on Taskiq: the same brokers, and the same number of processes."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from runpy import run_path

import redis

from bench import task_queues
from bench.rivals import Say, laid_out, until
from bench.table import Row, middle, spread
from bench.task_queues import SLOTS, TaskQueue
from rmqcluster.deploy.demo import app
from rmqcluster.deploy.demo.state import HOST, DemoState

TASKS, SLEEP_SECONDS, CONCURRENCY = 2000, 0.5, 100  # the last in each process
TASKIQ_DEFAULT_PREFETCH = 10  # of its broker, for each process; no more run at a time
FUNCTION = f"async def nap(number):\n    await asyncio.sleep({SLEEP_SECONDS})\n    return number\n"
OURS = f"import asyncio\n\nfrom rmqcluster.tasks import task\n\n@task(concurrency={CONCURRENCY})\n{FUNCTION}"
TASKIQ = """
import asyncio

from taskiq_aio_pika import AioPikaBroker, Exchange, Queue, QueueType
from taskiq_redis import RedisAsyncResultBackend

queues = [Queue(name={name!r}, type=QueueType.QUORUM)]
broker = AioPikaBroker({broker!r}, qos={prefetch}, exchange=Exchange(name={name!r}), task_queues=queues)
broker = broker.with_result_backend(RedisAsyncResultBackend({backend!r}))

@broker.task(task_name="nap")
"""


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    with laid_out() as cluster:
        cluster.form_supervised()
        module = cluster.demo.directory / "project" / "naps.py"
        module.parent.mkdir()
        module.write_text(OURS)
        demo = app.deploy(
            cluster.demo, cluster.owner, say, [module.stem], module.parent, names=("scheduler", "worker1")
        )
        ours, theirs = list[float](), list[float]()
        # With messages in hand for the next turn, as our workers have them.
        with task_queues.rmqcluster(demo, module, "nap") as us, _taskiq(demo, 2 * CONCURRENCY) as them:
            for _ in range(rounds):
                ours.append(_seconds(us))
                theirs.append(_seconds(them))
                say(f"rmqcluster: {ours[-1]:.1f} s, Taskiq: {theirs[-1]:.1f} s")
        with _taskiq(demo, TASKIQ_DEFAULT_PREFETCH) as them:
            untuned = _seconds(them)
    what, ratio = f"{TASKS:,} async tasks that sleep {SLEEP_SECONDS:g} s", middle(ours) / middle(theirs)
    return [
        Row(f"{what}, in {SLOTS} processes", spread(ours),
            f"Taskiq: {spread(theirs)}", f"{ratio:.2f}", "≤ 1.0", ratio <= 1),
        Row("", "", f"Taskiq with its default prefetch of {TASKIQ_DEFAULT_PREFETCH}: {spread([untuned])}",
            f"{middle(ours) / untuned:.2f}", "-", None),
    ]  # fmt: skip


def _seconds(side: TaskQueue) -> float:
    """From the first submission until all results are stored."""

    def work(count: int) -> None:
        ids = side.submit_all(range(count))
        until(lambda: side.done(ids) == count, "the results")

    work(min(TASKS, SLOTS * TASKIQ_DEFAULT_PREFETCH))  # it is up and connected
    began = time.monotonic()
    work(TASKS)
    return time.monotonic() - began


@contextmanager
def _taskiq(demo: DemoState, prefetch: int) -> Iterator[TaskQueue]:
    name, secret = f"taskiq_{prefetch}", partial(task_queues.secret, demo)
    backend = f"redis://:{secret('redis')}@{HOST}:{demo.redis.port}/1"
    url = f"amqp://admin:{secret('admin')}@{HOST}:{demo.nodes[0].amqp_port}/%2Ffog"
    path = demo.directory / f"{name}.py"
    path.write_text(TASKIQ.format(name=name, broker=url, backend=backend, prefetch=prefetch) + FUNCTION)
    module = run_path(str(path), run_name=name)
    options = f"--workers={SLOTS}", f"--max-async-tasks={CONCURRENCY}", "--log-level=WARNING"

    async def kick(numbers: Sequence[int]) -> list[Row]:
        return [sent.task_id for sent in await asyncio.gather(*map(module["nap"].kiq, numbers))]

    with asyncio.Runner() as runner, redis.Redis.from_url(backend) as store:
        runner.run(module["broker"].startup())
        try:
            with task_queues.worker(demo, name, "taskiq", "worker", f"{name}:broker", *options):
                yield TaskQueue(
                    lambda number: runner.run(kick([number]))[0],
                    lambda numbers: runner.run(kick(numbers)),
                    lambda ids: int(store.exists(*ids)),
                )
        finally:
            runner.run(module["broker"].shutdown())
