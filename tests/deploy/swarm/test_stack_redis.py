"""The users of the Redis that the stack ships, as its own start script makes them."""

import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from rmqcluster.base.config.settings import RedisSettings, Secret, Settings
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.cluster.store.redis_store import RedisStore
from tests.support.common import PATIENCE_SECONDS, wait_until

TOP = Path(__file__).parents[3]
PASSWORDS = {"REDIS_PASS": 'mem"bers \\ pass', "REDIS_ADMIN_PASS": "canary-admin"}
NO_RETRY = Retry(NoBackoff(), 0)  # by default a refused login is repeated for seconds
Connect = Callable[..., Any]
pytestmark = pytest.mark.redis


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[], Connect]]:
    """Starts it; gives what connects to it."""
    with ExitStack() as ends:

        def started(form: str = "{}") -> Connect:
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = free.getsockname()[1]
            (tmp_path / "redis.conf").write_text((TOP / "redis.conf").read_text().replace("/data", str(tmp_path)))
            environment = {"PATH": os.environ["PATH"], "RMQCLUSTER_PREFIX": "rabbitmq"}
            for name, password in PASSWORDS.items():
                (tmp_path / name).write_text(form.format(password) if name == "REDIS_PASS" else password)
                environment[f"{name}_FILE"] = str(tmp_path / name)
            process = subprocess.Popen(
                ["sh", str(TOP / "image/redis-start.sh"), str(tmp_path / "redis.conf"), "--port", str(port)],
                env=environment,
                stdout=subprocess.DEVNULL,
            )
            ends.callback(process.wait, 20)
            ends.callback(process.terminate)

            def connect(user: str | None = None, password: str | None = None) -> Any:
                client = redis.Redis(
                    "127.0.0.1", port, username=user, password=password, decode_responses=True, retry=NO_RETRY
                )
                return ends.enter_context(client)

            wait_until(lambda: answers(connect()), PATIENCE_SECONDS, "Redis answers")
            assert "pass" not in Path(f"/proc/{process.pid}/cmdline").read_text()
            return connect

        yield started


def answers(client: Any) -> bool:
    """As the health check of the stack sees it: who asks for a password is alive."""
    try:
        return bool(client.ping())
    except redis.AuthenticationError:
        return True
    except redis.ConnectionError:
        return False


def test_members_have_the_least_and_nobody_else_has_anything(start: Callable[[], Connect]) -> None:
    """A member's store works; its user reaches no other key and no command of the server; the default user is off."""
    connect = start()
    mine = connect("rmqcluster", PASSWORDS["REDIS_PASS"])
    port = mine.connection_pool.connection_kwargs["port"]
    access = RedisSettings("127.0.0.1", port, "rmqcluster", Secret(PASSWORDS["REDIS_PASS"]))
    store = RedisStore(Settings("rabbit@a", Secret("c"), access), node="rabbit@a", instance="i")
    store.write_heartbeat(
        Heartbeat(Announcement("rabbit@a", "i", DiskKind.DATA, BrokerPhase.READY), True, False, False)
    )

    assert store.snapshot().members == {"rabbit@a"}
    store.close()
    for refused in (["GET", "others"], ["FLUSHALL"], ["CONFIG", "GET", "*"], ["ACL", "LIST"], ["KEYS", "*"]):
        with pytest.raises(redis.exceptions.NoPermissionError):
            mine.execute_command(*refused)
    with pytest.raises(redis.AuthenticationError):
        connect(None, PASSWORDS["REDIS_PASS"]).get("rabbitmq:cluster:master")
    admin = connect("admin", PASSWORDS["REDIS_ADMIN_PASS"])
    assert not [line for line in admin.acl_list() if any(password in line for password in PASSWORDS.values())]
    assert admin.flushall()


def test_the_members_password_is_taken_without_the_marks_of_a_windows_file(start) -> None:
    assert start("\ufeff{}\r\n")("rmqcluster", PASSWORDS["REDIS_PASS"]).ping()


def test_a_restart_keeps_everything(start: Callable[[], Connect]) -> None:
    """What was written in a transaction or by a script, too, though nobody may use the default user."""
    connect = start()
    mine = connect("rmqcluster", PASSWORDS["REDIS_PASS"])
    mine.eval("redis.call('SET', KEYS[1], 1) redis.call('SADD', KEYS[2], 1)", 2, "rabbitmq:one", "rabbitmq:two")
    mine.set("rabbitmq:three", 3)
    connect("admin", PASSWORDS["REDIS_ADMIN_PASS"]).shutdown()

    connect = start()
    assert set(connect("admin", PASSWORDS["REDIS_ADMIN_PASS"]).keys()) == {
        f"rabbitmq:{n}" for n in ("one", "two", "three")
    }
    with pytest.raises(redis.AuthenticationError):
        connect().get("rabbitmq:one")


@pytest.mark.parametrize(
    ("damaged", "intact_bytes", "kept"),
    [("*.incr.aof", None, ["rabbitmq:one"]), ("*.manifest", 0, []), ("*.manifest", 20, []), ("*.rdb", 20, [])],
)
def test_it_starts_after_a_torn_write_and_keeps_the_damaged_files(start, tmp_path, damaged, intact_bytes, kept) -> None:
    admin = start()("admin", PASSWORDS["REDIS_ADMIN_PASS"])
    admin.set("rabbitmq:one", 1)
    admin.shutdown()
    [file] = (tmp_path / "appendonlydir").glob(damaged)
    file.write_bytes(file.read_bytes()[:intact_bytes] + bytes(4096))

    assert start()("admin", PASSWORDS["REDIS_ADMIN_PASS"]).keys() == kept
    assert (tmp_path / "appendonlydir.damaged" / file.name).read_bytes().endswith(bytes(4096))
