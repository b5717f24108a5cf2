"""A stack on one host whose certificates or CA really expire. One `up` cures that, whether the stack runs or not.

The first `up` issues what lasts only for minutes. EXPIRY_SECONDS=900 gives a slow machine longer to start the stack.
"""

import os
import shutil
import ssl
import time
from pathlib import Path

import pika
import pytest

from rmqcluster.base.retry import Retry
from tests.support.swarm.images import Images
from tests.support.swarm.stack import MAKE_SECONDS, NAME, WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2 * MAKE_SECONDS)]
LIFE_SECONDS = int(os.environ.get("EXPIRY_SECONDS", "300"))
POLL_SECONDS = 5.0
AMQPS_PORTS = (5671, 5670, 5669)
DELIVERED = "a test message was confirmed and delivered"
WITH_SHORT_LIFE = """
import datetime, runpy
from rmqcluster.deploy.pki import issuing, pem
issuing.{constant} = datetime.timedelta(seconds={seconds})
pem.RENEW_WITHIN = datetime.timedelta(0)
runpy.run_module("rmqcluster", run_name="__main__")
"""


def start_with_short_life(stack: Stack, constant: str) -> None:
    """Run the first `up`, with LIFE_SECONDS in place of this constant of `issuing`."""
    *python, _, _ = stack.command([], stack.directory)
    program = WITH_SHORT_LIFE.format(constant=constant, seconds=LIFE_SECONDS)
    started_at = time.monotonic()
    result = stack.swarm.manager.run(*python, "-c", program, "up", "--yes", seconds=MAKE_SECONDS)
    print(result.stdout, result.stderr, flush=True)
    if time.monotonic() - started_at > LIFE_SECONDS:
        pytest.skip("the expiry came before the stack had started: raise EXPIRY_SECONDS")
    assert result.returncode == 0
    assert DELIVERED in result.stdout


def bundle(stack: Stack) -> Path:
    return stack.directory / "tls" / NAME / "ca.pem"


def connect(stack: Stack, port: int = AMQPS_PORTS[0]) -> pika.BlockingConnection:
    host = stack.swarm.manager.address
    login = pika.PlainCredentials("admin", stack.secrets()["MQ_ADMIN_PASS"])
    tls = pika.SSLOptions(ssl.create_default_context(cafile=bundle(stack)), host)
    return pika.BlockingConnection(pika.ConnectionParameters(host, port, "/fog", login, ssl_options=tls))


def has_expired(stack: Stack) -> bool:
    try:
        connect(stack).close()
    except ssl.SSLCertVerificationError as error:
        return "expired" in error.verify_message
    return False


def status_names_the_expiry(stack: Stack) -> bool:
    result = stack.run_swarm("status")
    print(result.stdout, result.stderr, flush=True)
    return result.returncode != 0 and "certificates have expired" in result.stdout


def assert_cured(stack: Stack, size: int) -> None:
    for port in AMQPS_PORTS[:size]:
        with connect(stack, port) as connection:
            assert connection.channel().basic_get("kept")[2] == b"before"
    assert "up to date" in stack.succeeds("up")


@pytest.mark.parametrize(
    ("constant", "size"), [("LEAF_LIFE", 3), ("AUTHORITY_LIFE", 1)], ids=["certificates", "authority"]
)
def test_up_cures_an_expiry(images: Images, tmp_path: Path, constant: str, size: int) -> None:
    with Swarm(1, images) as swarm:
        stack = Stack(swarm, tmp_path, TLS="1", TASKS="0", PUBLISH="1", RMQCLUSTER_SIZE=str(size))
        stack.init(tmp_path / "stack")
        start_with_short_life(stack, constant)
        with connect(stack) as connection, connection.channel() as channel:
            channel.queue_declare("kept", durable=True, arguments={"x-queue-type": "quorum"})
            channel.confirm_delivery()
            channel.basic_publish("", "kept", b"before", pika.BasicProperties(delivery_mode=2))
        expired_files = shutil.copytree(bundle(stack).parent, tmp_path / "expired")
        assert Retry(2 * LIFE_SECONDS, POLL_SECONDS).until(lambda: has_expired(stack))
        assert Retry(WHOLE_SECONDS, POLL_SECONDS).until(lambda: status_names_the_expiry(stack))

        assert "together: their certificate has expired" in stack.succeeds("up", "--yes")

        assert_cured(stack, size)
        keeps_authority = bundle(stack).read_bytes() == (expired_files / "ca.pem").read_bytes()
        assert keeps_authority == (constant == "LEAF_LIFE")

        stack.succeeds("down", "--yes")
        shutil.copytree(expired_files, bundle(stack).parent, dirs_exist_ok=True)
        assert DELIVERED in stack.succeeds("up", "--yes")
        assert_cured(stack, size)
