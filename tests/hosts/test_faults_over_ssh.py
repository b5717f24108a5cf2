"""Faults of real hosts are named, and the advice for them works. Each test can run alone."""

import re
from contextlib import contextmanager

import pika
import pytest

from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redeclared import OLD, assert_holds, fill
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3")
REPLICATED = ("quorum", "stream")
DATA = "/var/lib/rabbitmq/mnesia"
EPMD_ON_LOOPBACK = """
mkdir /etc/systemd/system/epmd.socket.d
printf '[Socket]\\nListenStream=\\nListenStream=127.0.0.1:4369\\n' >/etc/systemd/system/epmd.socket.d/loopback.conf
systemctl daemon-reload; systemctl stop epmd.service epmd.socket; systemctl start epmd.socket
"""


@pytest.fixture(scope="module")
def testbed():
    with systemd_hosts(NAMES) as testbed:
        yield testbed


@pytest.fixture(scope="module")
def undeployed(testbed, tmp_path_factory):
    top = tmp_path_factory.mktemp("workstation")
    shop = Workstation(testbed, install(top), top / "shop")
    shop.type("init", "--no-production", "--hosts", ",".join(NAMES))
    return shop


@pytest.fixture(scope="module")
def shop(undeployed):
    undeployed.type("up")
    return undeployed


@contextmanager
def channel(shop, name):
    login = pika.PlainCredentials("admin", shop.project.variables["MQ_ADMIN_PASS"])
    with pika.BlockingConnection(pika.ConnectionParameters(shop.hosts[name].address, 5672, "/fog", login)) as link:
        confirmed = link.channel()
        confirmed.confirm_delivery()
        yield confirmed


def status_with(shop, text):
    """Wait until `status` prints this text, and return all that it has printed then."""
    outputs = []

    def is_printed():
        with shop.start("status") as status:
            outputs.append(status.stdout.read())
        print(outputs[-1])
        return text in outputs[-1]

    wait_until(is_printed, PATIENCE_SECONDS, f"status says {text}")
    return outputs[-1]


def test_unfit_hosts_are_refused_before_up(undeployed):
    hosts = undeployed.hosts
    hosts["mq1"].type("mount -t tmpfs -o size=64k full /opt")
    hosts["mq2"].type(f"mkdir -p {DATA}; touch {DATA}/notes; chown root:root {DATA}; chmod 755 {DATA}")
    hosts["mq3"].type(EPMD_ON_LOOPBACK)

    assert "mq1: rmqcluster cannot be copied to /opt/rmqcluster-releases: No space left" in undeployed.type(
        "up", code=ExitCode.DEGRADED
    )
    assert f"mq2: the user rabbitmq cannot write to {DATA}" in undeployed.printed
    hosts["mq1"].type("umount /opt")
    hosts["mq2"].type(f"chown rabbitmq: {DATA}")
    [advice] = re.findall(r"only on loopback, type there: +(.*)", undeployed.type("up", code=ExitCode.DEGRADED))
    hosts["mq3"].type(advice)

    assert "cannot reach" not in undeployed.type("up")


@pytest.mark.parametrize(
    ("fault", "cure", "cause"),
    [
        (f"chown -R root: {DATA}", f"chown -R rabbitmq: {DATA}", DATA),
        ("echo RMQCLUSTER_SIZE=many >>/etc/rmqcluster/.env", "sed -i /=many/d /etc/rmqcluster/.env", "RMQCLUSTER_SIZE"),
    ],
    ids=["after its settings are read", "before"],
)
def test_a_failed_start_is_named_with_its_cause(shop, fault, cure, cause):
    host = shop.hosts["mq2"]
    host.type(f"systemctl stop rmqcluster; {fault}; systemctl start rmqcluster || true")
    try:
        output = status_with(shop, "rmqcluster.service on mq2")
    finally:
        host.type(cure)

    assert cause in output
    assert ("on request" in output) is (cause != DATA)
    shop.type("up")


def test_a_redis_that_keeps_exiting_is_named_with_its_last_words(shop):
    host = shop.hosts["mq1"]
    conf = "/etc/rmqcluster/redis/redis.conf"
    host.type(f"echo 'nonsense yes' >>{conf}; systemctl restart rmqcluster-redis")

    output = status_with(shop, "rmqcluster-redis.service on mq1 KEEPS EXITING")

    assert "nonsense yes" in output
    shop.type("up")
    assert len(shop.versions()) == 3


def test_the_host_of_redis_is_reinstalled_under_its_old_name(shop, testbed):
    with channel(shop, "mq1") as on:
        for kind in REPLICATED:
            fill(on, kind, OLD, kind)
    shop.versions()
    before = shop.invocations()

    with shop.counted_traffic():
        testbed.reinstall("mq1")
        shop.type("up")

    assert set(shop.versions()) == set(NAMES)
    assert len(shop.invocations().items() & before.items()) == 2
    for kind in REPLICATED:
        with channel(shop, "mq1") as on:
            assert_holds(on, kind, OLD, kind)


def test_a_reinstalled_host_waits_for_consent_if_it_had_the_only_copy_of_a_queue(shop, testbed):
    with channel(shop, "mq3") as on:
        fill(on, "only-there", OLD, "classic")
    testbed.reinstall("mq3")

    refusal = shop.type("up", code=ExitCode.UNREACHABLE)
    shop.type("replace", "mq3", "--yes")
    shop.type("up")

    assert "BLANK DISK" in refusal
    assert "only-there" in refusal
    assert set(shop.versions()) == set(NAMES)
