"""A Celery application whose tasks each fail twice. They come through the default exchange, and a named one."""

import os
import sys
from pathlib import Path

from rmqcluster.base.process import programs
from tests.support.common import PATIENCE_SECONDS, child_process, wait_until

NAMES = r"^(shop\.|celery|amq\.default$)"
QUEUES, TASKS, RETRIES = ("shop.plain", "shop.routed"), 10, 2
ALL_DONE = {f"{queue} {number} after {RETRIES} retries" for queue in QUEUES for number in range(TASKS)}
_APP = f"""
import os

from celery import Celery
from kombu import Exchange, Queue

app = Celery("shop")
kind = {{"x-queue-type": "quorum"}} if os.environ["QUEUE_TYPE"] == "quorum" else None
app.conf.task_queues = [
    Queue("shop.plain", Exchange("shop.direct"), "shop.plain", queue_arguments=kind),  # by the default exchange
    Queue("shop.routed", Exchange("shop.topic", "topic"), "order.new", queue_arguments=kind),
]
app.conf.task_default_queue = "shop.plain"
app.conf.broker_transport_options = {{"confirm_publish": True}}
app.conf.worker_enable_remote_control = False


@app.task(bind=True, name="order")
def order(self, name):
    if self.request.retries < {RETRIES}:
        raise self.retry(countdown=0)
    with open("done", "a") as done:
        print(name, "after", self.request.retries, "retries", file=done)
"""
_SUBMIT = f"""
for queue in {QUEUES!r}:
    for number in range({TASKS}):
        order.apply_async([f"{{queue}} {{number}}"], queue=queue)
"""


def _environment(url, queue_type):
    return {**os.environ, "CELERY_BROKER_URL": url, "QUEUE_TYPE": queue_type}


def submit(url, queue_type):
    done = programs.run([sys.executable, "-c", _APP + _SUBMIT], PATIENCE_SECONDS, env=_environment(url, queue_type))
    assert done.code == 0, done.err


def work_off(url, queue_type, directory: Path):
    """The tasks that a worker has finished, once it has finished all or discarded one."""
    (directory / "shop.py").write_text(_APP)
    done, log = directory / "done", directory / "log"
    done.touch()
    worker = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool=solo", "--loglevel=INFO"]
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat"]

    def has_ended():
        return len(done.read_text().splitlines()) >= len(ALL_DONE) or "reject requeue=False" in log.read_text()

    with (
        log.open("w") as said,
        child_process(worker, stdout=said, stderr=said, cwd=directory, env=_environment(url, queue_type)),
    ):
        try:
            wait_until(has_ended, PATIENCE_SECONDS, "the worker has finished the backlog")
        finally:
            print(log.read_text()[-4000:])
    return set(done.read_text().splitlines())
