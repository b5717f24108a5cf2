"""One small function on rmqcluster, Celery and Procrastinate: the same brokers, PostgreSQL, TLS and slots."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from runpy import run_path
from typing import Any
from urllib.parse import urlencode, urlsplit

import psycopg
import redis

from rmqcluster.deploy.demo import tasks
from rmqcluster.deploy.demo.state import HOST, DemoState
from rmqcluster.tasks.client import Tasks

SLOTS = len(os.sched_getaffinity(0))  # what a worker of the demo has
WAIT_SECONDS, CELERY_POLL_SECONDS = 120, 0.005  # its default of 0.5 s would be all that is measured
FUNCTION = "def square(number):\n    return number * number\n"
OURS = f"from rmqcluster.tasks import task\n\n@task\n{FUNCTION}"
OURS += f"\n@task(idempotent=True)\n{FUNCTION.replace('square', 'idempotent_square')}"
CELERY = """
from celery import Celery, group
from kombu import Exchange, Queue

app = Celery({name!r}, broker={broker!r}, backend={backend!r}, set_as_current=False)
quorum = {{"x-queue-type": "quorum"}}
app.conf.task_queues = [Queue({name!r}, Exchange({name!r}, "topic"), {name!r}, queue_arguments=quorum)]
app.conf.task_default_queue = {name!r}
app.conf.broker_transport_options = {{"confirm_publish": True}}
app.conf.broker_use_ssl = {{"ca_certs": {ca!r}, "server_hostname": None}}
app.conf.worker_enable_remote_control = False
app.conf.task_acks_late = app.conf.task_reject_on_worker_lost = True

@app.task(name="square", shared=False)
"""
PROCRASTINATE = """
import procrastinate

app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo={url!r}))

@app.task(name="square")
"""


@dataclass(frozen=True, slots=True)
class TaskQueue:
    """`done` counts how many of these tasks are recorded as succeeded: one query, on a connection that is kept."""

    submit: Callable[[int], Any]
    submit_all: Callable[[range], Sequence[Any]]
    done: Callable[[Sequence[Any]], int]
    call: Callable[[int], object] | None = None  # submits, and waits as the library offers it


@contextmanager
def rmqcluster(demo: DemoState, module: Path, name: str = "square") -> Iterator[TaskQueue]:
    function, url = run_path(str(module), run_name=module.stem)[name], tasks.url(demo)
    query = "select count(*) from task where id = any(%s::uuid[]) and state = 'succeeded'"
    with Tasks(url, by="bench") as ours, _counter(url, query) as done:
        yield TaskQueue(
            lambda number: ours.submit(function, number),
            lambda numbers: ours.map(function, numbers),
            done,
            lambda number: ours.result(ours.submit(function, number), WAIT_SECONDS),
        )


@contextmanager
def celery(demo: DemoState, *, results_in_redis: bool) -> Iterator[TaskQueue]:
    with ExitStack() as ends:
        if results_in_redis:
            options = urlencode({"ssl_cert_reqs": "required", "ssl_ca_certs": demo.tls_file("ca")})
            name, backend = (
                "celery_redis",
                f"rediss://:{secret(demo, 'redis')}@{HOST}:{demo.redis_tls_port}/1?{options}",
            )
            store = ends.enter_context(redis.Redis.from_url(backend))
            done: Callable[[Sequence[Any]], int] = partial(_count_keys, store)
        else:
            name, url = "celery_postgres", database(demo, "celery")
            backend = url.replace("postgresql:", "db+postgresql+psycopg:")
            query = "select count(*) from celery_taskmeta where task_id = any(%s) and status = 'SUCCESS'"
            done = ends.enter_context(_counter(url, query))
        broker = f"amqps://admin:{secret(demo, 'admin')}@{HOST}:{demo.nodes[0].amqps_port}/%2Ffog"
        head = CELERY.format(name=name, broker=broker, backend=backend, ca=str(demo.tls_file("ca")))
        module = _module(demo, name, head)
        quiet = "--without-gossip", "--without-mingle", "--without-heartbeat"
        ends.enter_context(worker(demo, name, "celery", "-A", name, "worker", f"--concurrency={SLOTS}", *quiet))
        square = module["square"]

        def call(number: int) -> object:
            return square.delay(number).get(timeout=WAIT_SECONDS, interval=CELERY_POLL_SECONDS)

        def submit_all(numbers: range) -> list[str]:
            group = module["group"]([square.s(one) for one in numbers], app=module["app"])
            return [one.id for one in group.apply_async().results]

        call(0)  # it creates its tables
        yield TaskQueue(lambda number: square.delay(number).id, submit_all, done, call)
        module["app"].close()


@contextmanager
def procrastinate(demo: DemoState) -> Iterator[TaskQueue]:
    """It needs no broker, runs functions in threads, and keeps no results."""
    url, name = database(demo, "procrastinate"), "procrastinate_app"
    module = _module(demo, name, PROCRASTINATE.format(url=url))
    square, query = (
        module["square"],
        "select count(*) from procrastinate_jobs where id = any(%s) and status = 'succeeded'",
    )
    command = "procrastinate", "--log-level=warning", f"--app={name}.app", "worker", f"--concurrency={SLOTS}"
    with module["app"].open(), _counter(url, query) as done:
        module["app"].schema_manager.apply_schema()
        with worker(demo, name, *command):
            yield TaskQueue(
                lambda number: square.defer(number=number),
                lambda numbers: square.batch_defer(*({"number": one} for one in numbers)),
                done,
            )


def _count_keys(store: redis.Redis, ids: Sequence[Any]) -> int:
    return int(store.exists(*(f"celery-task-meta-{one}" for one in ids)))


def secret(demo: DemoState, name: str) -> str:
    return demo.secret_file(name).read_text().strip()


def database(demo: DemoState, name: str) -> str:
    with psycopg.connect(tasks.url(demo), autocommit=True) as connection:
        connection.execute(f"create database {name}")
    return urlsplit(tasks.url(demo))._replace(path=f"/{name}").geturl()


def _module(demo: DemoState, name: str, head: str) -> dict[str, Any]:
    path = demo.directory / f"{name}.py"
    path.write_text(head + FUNCTION)
    return run_path(str(path), run_name=name)


@contextmanager
def _counter(url: str, query: str) -> Iterator[Callable[[Sequence[Any]], int]]:
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as connection:
        yield lambda ids: int(connection.execute(query, (list(ids),)).fetchall()[0][0])


@contextmanager
def worker(demo: DemoState, name: str, *command: str) -> Iterator[None]:
    with (demo.directory / f"{name}.log").open("wb") as log:
        process = subprocess.Popen([sys.executable, "-m", *command], cwd=demo.directory, stdout=log, stderr=log)
        try:
            yield
        finally:
            process.terminate()
            process.wait(30)
