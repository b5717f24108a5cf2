"""The Redis of compose.dev.yml and stack.yml, started by its own script but without a container."""

import socket
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from ruamel.yaml import YAML

from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.redis

TOP = Path(__file__).parents[2]
PASSWORD = "secret"


@contextmanager
def running(service, directory):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    for name in ("redis_pass", "mq_redis_pass"):
        (directory / name).write_text(PASSWORD)
    script = service["command"][0].replace("$$", "$").replace("/run/secrets", str(directory))
    script = script.replace("exec redis-server", f"exec redis-server --bind 127.0.0.1 --port {port}")
    client = redis.Redis("127.0.0.1", port, password=PASSWORD, retry=Retry(NoBackoff(), 0))
    with subprocess.Popen([*service["entrypoint"], script], cwd=directory) as process, client:

        def answers():
            assert process.poll() is None, "Redis has exited"
            with suppress(redis.ConnectionError):
                return client.ping()

        try:
            wait_until(answers, PATIENCE_SECONDS, "Redis answers")
            yield client
        finally:
            process.terminate()


@pytest.mark.parametrize(("file", "name"), [("compose.dev.yml", "redis"), ("stack.yml", "mq-redis")])
def test_it_keeps_sound_data_and_starts_after_a_torn_write(file, name, tmp_path):
    service = YAML(typ="safe").load(TOP / file)["services"][name]
    with running(service, tmp_path) as client:
        client.set("key", 1)
    with running(service, tmp_path) as client:
        assert client.keys() == [b"key"]
    [log] = (tmp_path / "appendonlydir").glob("*.incr.aof")
    log.write_bytes(log.read_bytes() + bytes(4096))

    with running(service, tmp_path) as client:
        assert client.keys() == []

    assert (tmp_path / "appendonlydir.damaged" / log.name).read_bytes().endswith(bytes(4096))
