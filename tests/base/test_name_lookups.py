"""A name server that is slow holds nobody beyond a deadline, and a late answer still helps."""

import socket
import threading
from contextlib import closing
from dataclasses import replace
from queue import SimpleQueue

import pytest

from rmqcluster.base import timed_http
from rmqcluster.base.config.settings import RedisSettings, Secret, Settings
from rmqcluster.broker.admin import life
from rmqcluster.broker.http import ManagementClient
from rmqcluster.client.server import Server, look_up
from rmqcluster.cluster.store import client
from rmqcluster.cluster.store.trouble import translated
from rmqcluster.deploy.swarm.deploy import up
from rmqcluster.errors import BrokerUnavailable, StoreUnavailable
from rmqcluster.operate import status_sources
from rmqcluster.supervisor.api import task_health
from tests.support.common import PATIENCE_SECONDS, wait_until

SECONDS = 0.1
TOO_SLOW = "could not be resolved in time"


class SlowResolver:
    """Answers for every name with 127.0.0.1, or fails, once `answer` is set."""

    def __init__(self):
        self.answer, self.knows_names, self._real = threading.Event(), True, socket.getaddrinfo

    def __call__(self, host, *arguments, **options):
        if host != "127.0.0.1":
            self.answer.wait()
            if not self.knows_names:
                raise socket.gaierror(socket.EAI_AGAIN, "Try again")
        return self._real("127.0.0.1", *arguments, **options)

    def finish(self):
        """Answers the lookups that wait; the next ones are slow again."""
        self.answer.set()
        wait_until(
            lambda: not [x for x in threading.enumerate() if x.name.startswith("resolve ")],
            PATIENCE_SECONDS,
            "lookups end",
        )
        self.answer.clear()


@pytest.fixture
def resolver(monkeypatch):
    slow = SlowResolver()
    monkeypatch.setattr(socket, "getaddrinfo", slow)
    for module, name in (
        (status_sources, "ANSWER_SECONDS"),
        (life, "ANSWER_SECONDS"),
        (task_health, "POSTGRES_SECONDS"),
        (up, "PORT_SECONDS"),
        (client, "REPLY_SECONDS_MAX"),
    ):
        monkeypatch.setattr(module, name, SECONDS)
    yield slow
    slow.knows_names = False
    slow.finish()


@pytest.fixture
def timeouts(monkeypatch):
    """Of each wait for a lookup."""
    given = []

    class Answers(SimpleQueue):
        def get(self, timeout):
            given.append(timeout)
            return super().get(timeout=timeout)

    monkeypatch.setattr(timed_http, "SimpleQueue", Answers)
    return given


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


def ask_broker(port):
    with pytest.raises(BrokerUnavailable, match=TOO_SLOW):
        ManagementClient(f"slow.test:{port}", seconds=SECONDS).get("/")


def ask_supervisor(port):
    with pytest.raises(status_sources.NoAnswer, match=TOO_SLOW):
        status_sources.fetch(f"slow.test:{port}", "/status")


def ask_epmd(port):
    assert life.signs_of_life({"rabbit@slow.test": ()}, port) == ()


def ask_postgres(port):
    assert TOO_SLOW in task_health.postgres_word({"POSTGRES_HOST": "slow.test", "POSTGRES_PORT": str(port)})


def try_port(port):
    assert not up.answers("slow.test", port)


def list_brokers(port):
    with pytest.raises(OSError, match=TOO_SLOW):
        look_up(Server("slow.test", port, every=True), SECONDS)


@pytest.mark.parametrize("ask", [ask_broker, ask_supervisor, ask_epmd, ask_postgres, try_port, list_brokers])
def test_a_deadline_covers_the_lookup(resolver, timeouts, port, ask):
    ask(port)

    assert timeouts == [SECONDS]


def redis_at(url):
    return replace(Settings("rabbit@a", Secret("c"), RedisSettings()), redis=RedisSettings(url=Secret(url)))


@pytest.mark.parametrize(
    "url", ["redis://{}", "rediss://{}", "redis+sentinel://{}/fog", "redis+sentinel://{}/a?tls=true"]
)
def test_the_deadline_of_redis_covers_the_lookup(resolver, timeouts, port, url):
    with (
        closing(client.connect(redis_at(url.format(f"slow.test:{port}")), "test", SECONDS)) as redis,
        pytest.raises(StoreUnavailable, match="is not reachable"),
        translated("slow.test"),
    ):
        redis.ping()

    assert timeouts == [client.SENTINEL_SECONDS_MIN if "sentinel" in url else SECONDS]


def test_a_late_answer_serves_the_next_attempts_until_the_name_is_gone(resolver, port):
    """Otherwise a resolver that is always slower than a deadline would cut a member off for good."""
    assert not up.answers("late.test", port)
    resolver.finish()
    for _ in range(2):
        assert up.answers("late.test", port)

    resolver.knows_names = False
    resolver.finish()
    assert not up.answers("late.test", port)


def test_an_answer_in_time_is_not_kept(resolver, port, monkeypatch):
    """A task that Swarm replaces has a new address at once."""
    monkeypatch.setattr(up, "PORT_SECONDS", PATIENCE_SECONDS)
    resolver.answer.set()
    assert up.answers("quick.test", port)

    resolver.knows_names = False
    assert not up.answers("quick.test", port)
