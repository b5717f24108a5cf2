"""What the documentation shows to copy runs as it is written there, with the account that it names."""

import io
import re
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.client.topology import messages_in, through_any
from tests.support.clusters.cluster import HOST, Cluster, await_ready, drain, get_message
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, child_process, wait_until

ROOT = Path(__file__).parents[2]
SENDER = "import shop, sys\nfor line in sys.stdin: eval(line, vars(shop))"
RETRYING_TASK = """
@app.task(bind=True, max_retries=None)
def retrying(self, times, countdown):
    if self.request.retries < times:
        raise self.retry(countdown=countdown)
    return f"{self.request.retries} retries"
"""


@pytest.fixture(autouse=True)
def whole(formed: Cluster) -> None:
    """Every test begins with three members."""
    formed.heal()


def example(beginning: str) -> str:
    """The one block of Python in the documents that begins so."""
    texts = [page.read_text() for page in (ROOT / "docs").glob("*.md")]
    blocks = [one for text in texts for one in re.findall(r"```python\n(.*?)```", text, re.DOTALL)]
    [found] = [one for one in blocks if one.startswith(beginning)]
    return found


def settings(formed: Cluster, user: str, secret: str) -> dict[str, str]:
    """What says where the brokers are. `AMQP_URL` has the second member first, the others behind semicolons."""
    ports = [formed.demo.node(number).amqp_port for number in (2, 1, 3)]
    urls = (f"amqp://{user}:{formed.secret(secret)}@{HOST}:{port}/%2Ffog" for port in ports)
    return {**formed.told(user, secret), "AMQP_URL": ";".join(urls)}


def run(beginning: str, settings: dict[str, str]) -> str:
    """What the example prints. Fails the test when it fails."""
    one_url = {"AMQP_URL": settings["AMQP_URL"].partition(";")[0]}
    notice_of_pika = "ignore:BlockingConnection is deprecated"  # Its successor is missing before pika 1.5.
    done = subprocess.run(
        [sys.executable, "-W", notice_of_pika, "-c", example(beginning)],
        env={**settings, **one_url},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_the_shortest_application(formed):
    told = settings(formed, "app1", "application")
    told["AMQP_URL"] = told["AMQP_URL"].replace("%2Ffog", "app1")

    assert run("# The shortest application", told) == "Hello\n"
    through_any(formed.servers(vhost="app1"), lambda channel: channel.queue_delete("hello"), "not deleted")


@pytest.mark.parametrize("library", ["pika", "aio-pika"])
def test_a_worker(formed: Cluster, library: str) -> None:
    """One task is taken, its result is published, and nothing is left of the task."""
    with formed.channel(1) as channel:
        channel.basic_publish("tasks.direct", "normal", b"job", mandatory=True)
        run(f"# A worker, with {library}", settings(formed, "worker1", "worker"))
        assert wait_until(lambda: drain(channel, "results.success"), PATIENCE_SECONDS, "the result arrives") == [b"JOB"]
        assert drain(channel, "tasks.normal") == []


@pytest.mark.ci
def test_an_application(formed: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """It declares what is its own, publishes there and consumes from there in every way that is shown."""
    told = settings(formed, "app1", "application")
    run("# An application, with pika", told)
    assert run("# Keeps consuming", told) == "a book\n"
    run("# Keeps publishing", told)
    with formed.channel(1) as channel:
        assert run("# In asyncio", told) == "order 0\n"
        await_ready(channel, "app1.orders", 999 + 100)
        one_broker = {**told, "RMQCLUSTER_SERVERS": told["RMQCLUSTER_SERVERS"].partition(",")[0]}
        assert run("# Jobs on any of the servers", one_broker) == "order 1\n"
        assert _answer_of_the_web_process(b"a lamp", told, monkeypatch) == "202 Accepted"
        await_ready(channel, "app1.orders", 999 + 99 + 1 + 1)
        orders = drain(channel, "app1.orders")
        channel.queue_delete("app1.orders")
        channel.exchange_delete("app1.events")
    assert (len(orders), orders[-1]) == (999 + 99 + 1 + 1, b"a lamp")
    assert run("# An application, with aio-pika", told) == "hello\n"


def test_the_programs_of_the_demo_count_every_message(formed: Cluster) -> None:
    """Without the pause that leaves the reader time to kill members; `test_cluster_client.py` kills them."""
    told = formed.told()
    with child_process([sys.executable, "-c", example("# Counts what")], env=told, stdout=subprocess.PIPE) as consumer:
        code = example("# Publishes for about").replace("sleep(0.1)", "sleep(0)")
        subprocess.run([sys.executable, "-c", code], env=told, timeout=PATIENCE_SECONDS, check=True)
        assert consumer.communicate(timeout=PATIENCE_SECONDS)[0] == "0 lost\n"
    with formed.channel(1) as channel:
        channel.queue_delete("app1.numbers")
        channel.exchange_delete("app1.numbers")


@pytest.mark.ci
def test_a_web_process_says_when_an_order_is_not_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    """Within the time that it gives the brokers."""
    nobody = {"RMQCLUSTER_SERVERS": f"amqp://{HOST}:1"}
    assert _answer_of_the_web_process(b"a lamp", nobody, monkeypatch) == "503 Service Unavailable"


def _answer_of_the_web_process(order: bytes, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> str:
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    module: dict[str, Any] = {}
    exec(example("# A web process"), module)
    said: list[str] = []
    request = {"wsgi.input": io.BytesIO(order), "CONTENT_LENGTH": str(len(order))}
    module["application"](request, lambda status, headers: said.append(status))
    module["publisher"]().close()
    return said[0]


def test_flags_that_one_instance_changes_hold_in_all(formed: Cluster, tmp_path: Path) -> None:
    """Three of them, as in three terminals."""
    lines = {"PYTHONUNBUFFERED": "1"}  # as in a terminal
    place = {"cwd": tmp_path, "env": {**lines, **settings(formed, "app1", "application")}}
    (tmp_path / "flags.txt").write_text("old")
    no_expiry = f"import rmqcluster.client.cache; rmqcluster.client.cache.AGE_SECONDS = {ENDLESS_SECONDS}\n"
    code = [sys.executable, "-c", no_expiry + example("# Feature flags")]

    def say(instance: subprocess.Popen[str], line: str) -> None:
        assert instance.stdin
        print(line, file=instance.stdin, flush=True)

    def all_show(flags: str) -> bool:
        for instance in instances:
            say(instance, "")
        return all(flags in log.read_text().splitlines() for log in logs)

    with ExitStack() as ends:
        logs = [tmp_path / name for name in "abc"]
        instances = [
            ends.enter_context(
                child_process(
                    [*code, log.name], stdin=subprocess.PIPE, stdout=ends.enter_context(log.open("w")), **place
                )
            )
            for log in logs
        ]
        wait_until(
            lambda: all(log.read_text().count("is there") == 2 for log in logs), PATIENCE_SECONDS, "all know each other"
        )
        wait_until(lambda: all_show("old"), PATIENCE_SECONDS, "all have a copy")
        say(instances[0], "new")
        wait_until(lambda: all_show("new"), PATIENCE_SECONDS, "all have the new ones")


@pytest.mark.ci
def test_instances_share_a_rate(formed: Cluster, tmp_path: Path) -> None:
    """Two of them make as many calls together as one would alone."""
    code = [sys.executable, "-c", example("# A rate that all instances share")]
    logs = [tmp_path / name for name in "ab"]
    with ExitStack() as ends:
        for log in logs:
            said = ends.enter_context(log.open("w"))
            ends.enter_context(child_process([*code, log.name], stdout=said, env=formed.told()))
        wait_until(lambda: all(log.read_text().count("\n") > 20 for log in logs), PATIENCE_SECONDS, "they make calls")
    calls = [[float(line) for line in log.read_text().splitlines()] for log in logs]
    until = min(one[-1] for one in calls)
    assert 14 < sum(until - 2 < at <= until for one in calls for at in one) < 26


@pytest.mark.ci
def test_each_order_is_worked_on_by_one_of_the_runners(formed: Cluster, tmp_path: Path) -> None:
    """One alone does them all."""
    told = settings(formed, "app1", "application")
    run("# Publishes orders", told)
    runner = [sys.executable, "-c", example("# Works on them"), "a"]
    log = tmp_path / "log"
    with log.open("w") as said, child_process(runner, stdout=said, env=told):
        wait_until(lambda: len(log.read_text().splitlines()) == 100, PATIENCE_SECONDS, "all are worked on")
    with formed.channel(1) as channel:
        for number in range(16):
            channel.queue_delete(f"app1.orders.slice.{number:02}")
        channel.queue_delete("app1.orders.slices.dead")
        channel.exchange_delete("app1.orders.slices")


@pytest.fixture
def celery(formed, tmp_path):
    """The example's worker is running. Yields a function that sends a task, and one that reads the worker's log."""
    code = example("# An application, with Celery")
    (tmp_path / "shop.py").write_text(code + RETRYING_TASK)
    [arguments] = re.findall(r"^# celery (.*)$", code, re.MULTILINE)
    worker = [sys.executable, "-m", "celery", *arguments.split(), "--concurrency=1", "--loglevel=INFO"]
    told = settings(formed, "app1", "application")
    place = {"cwd": tmp_path, "env": {**told, "CELERY_BROKER_URL": told["AMQP_URL"].replace("%2Ffog", "app1")}}
    log = tmp_path / "log"
    with (
        log.open("w") as said,
        child_process(worker, stdout=said, stderr=said, **place),
        child_process([sys.executable, "-c", SENDER], stdin=subprocess.PIPE, **place) as sender,
    ):
        wait_until(lambda: " ready." in log.read_text(), 3 * PATIENCE_SECONDS, "the worker has declared its queues")
        yield partial(print, file=sender.stdin, flush=True), log.read_text
        print(log.read_text())
        sender.stdin.close()
        assert sender.wait(PATIENCE_SECONDS) == 0
    formed.heal()
    queues = ["celery", "celery.rejected", *(f"celery_delayed_{level}" for level in range(28))]
    through_any(formed.servers(vhost="app1"), lambda channel: list(map(channel.queue_delete, queues)), "not deleted")


def await_results(log, *wanted):
    results = re.compile(r"succeeded in .*: '(.*)'")
    wait_until(lambda: set(results.findall(log())) == set(wanted), 2 * PATIENCE_SECONDS, f"the results are {wanted}")


@pytest.mark.slow
def test_celery_delays_and_retries(formed, celery):
    """A retry that Celery cannot publish is kept, and a task for tomorrow waits in the broker."""
    send, log = celery
    send("upper.apply_async(['tomorrow'], countdown=86400)")
    send("upper.apply_async(['soon'], countdown=2)")
    send("retrying.delay(times=3, countdown=1)")
    send("retrying.delay(times=1, countdown=0.5)")
    await_results(log, "SOON", "3 retries")
    own = formed.servers(user="app1", secret="application", vhost="app1")
    wait_until(lambda: messages_in(own, "celery.rejected") == 1, PATIENCE_SECONDS, "the rejected task is kept")
    assert messages_in(own, "celery_delayed_16") == 1


@pytest.mark.slow
def test_celery_survives_the_loss_of_a_member(formed, celery):
    """Each task that was sent is executed, also one that was waiting for its countdown."""
    send, log = celery
    send("upper.apply_async(['delayed'], countdown=8)")
    send("upper.delay('before')")
    wait_until(lambda: "'BEFORE'" in log(), PATIENCE_SECONDS, "the first task is executed")
    formed.kill(2)
    send("upper.delay('after')")
    send("retrying.delay(times=6, countdown=1)")
    await_results(log, "DELAYED", "BEFORE", "AFTER", "6 retries")


def test_a_task_that_always_fails_ends_in_the_dead_letter_queue(formed: Cluster) -> None:
    """For a worker that is written as in the documents: it is tried four times, whatever the version of RabbitMQ."""
    tried: list[bytes] = []

    def work(body: bytes) -> None:
        tried.append(body)
        raise ValueError(body)

    written: dict[str, Any] = {"work": work}
    exec(example("def on_task("), written)
    with formed.channel(1) as channel, formed.channel(2, "worker1", formed.secret("worker")) as worker:
        drain(channel, "dlq")  # an earlier test may have left a message there
        worker.basic_consume("tasks.normal", written["on_task"])
        channel.basic_publish("tasks.direct", "normal", b"poison", mandatory=True)
        dead = wait_until(
            lambda: (worker.connection.process_data_events(0), get_message(channel, "dlq"))[1],
            PATIENCE_SECONDS,
            "the task is in dlq",
        )
        channel.basic_ack(dead[0].delivery_tag)
    assert (dead[0].routing_key, tried) == ("tasks.normal.failed", [b"poison"] * 4)
