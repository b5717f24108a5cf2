"""How long commands, the HTTP API and the libraries' calls take, on a new cluster and on a crowded one."""

import http.client
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from urllib.parse import quote

import pika

from bench.rivals import Say
from bench.table import Row, middle
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.client import Consumer, Publisher
from rmqcluster.deploy.demo import backups, tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.tasks.client import Tasks
from tests.support import crowd
from tests.support.clusters.typed_demo import TypedDemo, typed_demo

QUEUE = "orders"
CLASSIC_QUEUES, QUORUM_QUEUES, CONNECTIONS, MESSAGES, TASKS = 2000, 300, 300, 20_000, 100_000
SETTLE_SECONDS = 35.0  # until the next inspection has seen it all
COMMANDS = (
    *("--version", "status", "status --json", "health", "queues", "history", "logs", "doctor", "explain", "env", "ui"),
    *("up --plan", "restart --plan", "scale 5 --plan", "convert --all --plan", "backup list", "restore --plan"),
    *("backup {directory}/backups", "bundle {directory}/bundle-{now}.tar.gz", f"messages peek {QUEUE}"),
    *("task summary", "task list", "task workers", "task definitions list", "task submit hello --wait"),
)
ROUTES = ("/", "/status", "/queues", "/tasks", "/incidents", "/history", "/metrics", "/explain", "/readyz")
Calls = Mapping[str, Callable[[], object]]


def measure(rounds: int, say: Say) -> list[Row]:
    """Time everything on a default cluster, crowd that, and time everything again."""
    with typed_demo(3, mode=TlsMode.ONLY, backup_settings=backups.OF_NEW_DEMO) as demo:
        demo.environment |= backups.OF_NEW_DEMO  # The tests' environment would switch the service off again.
        demo.run("--demo", "up", "--tasks", "--yes")
        declare(demo, [QUEUE], "quorum")
        time.sleep(SETTLE_SECONDS)
        on_new = seconds_of_each(demo, rounds, say)
        with crowded(demo):
            on_crowded = seconds_of_each(demo, rounds, say)
    return [
        Row(name, _shown(seconds), f"new cluster: {_shown(on_new[name])}", f"{seconds / on_new[name]:.1f}")
        for name, seconds in on_crowded.items()
    ]


def seconds_of_each(demo: TypedDemo, rounds: int, say: Say) -> dict[str, float]:
    """Return the median time of each command, route and call."""
    with _library_calls(demo) as library_calls:
        calls: dict[str, Callable[[], object]] = {
            f"`{line.partition(' {')[0]}`": partial(_type, demo, line) for line in COMMANDS
        }
        calls |= {f"`GET {path}`": partial(_get, demo, path) for path in ROUTES}
        medians = {}
        for name, call in {**calls, **library_calls}.items():
            medians[name] = middle([_seconds(call) for _ in range(rounds)])
            say(f"{name}: {_shown(medians[name])}")
    return medians


@contextmanager
def crowded(demo: TypedDemo) -> Iterator[None]:
    """Add queues, messages and waiting tasks for good, and connections for the time of the block."""
    declare(demo, [f"classic-{number}" for number in range(CLASSIC_QUEUES)], "classic")
    declare(demo, [f"quorum-{number}" for number in range(QUORUM_QUEUES)], "quorum")
    with Publisher(demo.servers()) as publisher:
        for _ in range(MESSAGES):
            publisher.publish("", QUEUE, bytes(1024))
    with Tasks(tasks.url(demo.state), by="bench") as client:
        client.map("hello", [b"Ada"] * TASKS, not_before=timedelta(days=1))
    with crowd.rushing(_urls(demo), CONNECTIONS) as clients:
        assert clients.is_served(CONNECTIONS, 60)
        time.sleep(SETTLE_SECONDS)
        yield


def declare(demo: TypedDemo, names: list[str], kind: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(_urls(demo)[0])) as connection:
        channel = connection.channel()
        for name in names:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
        channel.basic_publish("", names[0], b"first")


@contextmanager
def _library_calls(demo: TypedDemo) -> Iterator[Calls]:
    def consume() -> None:
        with Consumer(QUEUE, demo.servers(), prefetch=1) as consumer:
            consumer.get(30).reject(requeue=True)

    with ExitStack() as ends:
        publisher = ends.enter_context(Publisher(demo.servers()))
        client = ends.enter_context(Tasks(tasks.url(demo.state), by="bench"))
        yield {
            "a confirmed publish": lambda: publisher.publish("", QUEUE, b"").result(),
            "a new consumer's first message": consume,
            "submitting a task": lambda: client.submit("hello"),
            "the same, and waiting for it": lambda: client.wait(client.submit("hello"), 60),
        }


def _urls(demo: TypedDemo) -> list[str]:
    record = demo.state
    account = demo.servers().listed[0]
    login = f"{account.user}:{account.password}"
    options = crowd.tls_query(record.tls_file("ca"))
    return [f"amqps://{login}@{HOST}:{node.amqps_port}/{quote(account.vhost, '')}?{options}" for node in record.nodes]


def _type(demo: TypedDemo, line: str) -> None:
    words = line.format(directory=demo.top, now=time.monotonic_ns()).split()
    argv = [sys.executable, "-m", "rmqcluster", "--demo", *words]
    done = subprocess.run(argv, env=demo.environment, input="", capture_output=True, text=True, check=False)
    assert done.returncode in (0, 1), f"{line}: {done.stdout}{done.stderr}"  # Classic queues are a cause for a warning.


def _get(demo: TypedDemo, path: str) -> None:
    record = demo.state
    connection = http.client.HTTPConnection(HOST, record.node(1).http_port, timeout=60)
    connection.request(
        "GET", path, headers={"Authorization": f"Bearer {record.secret_file('http').read_text().strip()}"}
    )
    answer = connection.getresponse()
    assert answer.status == 200, f"{path}: {answer.read()!r}"
    answer.read()
    connection.close()


def _seconds(call: Callable[[], object]) -> float:
    began_at = time.monotonic()
    call()
    return time.monotonic() - began_at


def _shown(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds >= 1 else f"{1000 * seconds:.0f} ms"
