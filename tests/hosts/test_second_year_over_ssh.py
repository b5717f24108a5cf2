"""One cluster with talkative logins, behind exactly the documented firewall, gets a new disk and is then removed."""

import itertools
import json
import os
import re
import signal
from contextlib import contextmanager

import pika
import pytest

from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redeclared import OLD, assert_holds, declare, fill
from tests.support.systemd.files import PROJECT
from tests.support.systemd.testbed import SUDO_USER, systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3")
KINDS = ("classic", "quorum", "stream")
DATA = "/data/rabbitmq"


def documented_ports():
    [row] = re.findall(r"^\| open ports \|(.*?)TLS adds", (PROJECT / "docs/hosts.md").read_text(), re.MULTILINE)
    return re.findall(r"\d+(?::\d+)?", row.replace(" to ", ":"))


def only_open(testbed, ports):
    others = ("-p", "tcp", "--syn", "-m", "multiport", "!", "--dports", ",".join(ports))
    return testbed.network.dropping(itertools.permutations(NAMES, 2), others)


@pytest.fixture(scope="module")
def testbed():
    with systemd_hosts(NAMES) as testbed, only_open(testbed, documented_ports()):
        yield testbed


@pytest.fixture(scope="module")
def shop(testbed, tmp_path_factory):
    top = tmp_path_factory.mktemp("workstation")
    for host in testbed.hosts.values():
        host.type(f"sed -i '1i echo Welcome; echo no mail >&2' /root/.bashrc /home/{SUDO_USER}/.bashrc")
    shop = Workstation(testbed, install(top), top / "shop")
    shop.type("init", "--hosts", f"mq1,{SUDO_USER}@mq2,mq3")
    with only_open(testbed, [port for port in documented_ports() if port != "25672"]):
        assert "cannot reach its TCP ports 25672" in shop.type("up", code=ExitCode.DEGRADED)
    assert "cannot reach" not in shop.type("up")
    return shop


@contextmanager
def channel(shop, name):
    login = pika.PlainCredentials("admin", shop.project.variables["MQ_ADMIN_PASS"])
    with pika.BlockingConnection(pika.ConnectionParameters(shop.hosts[name].address, 5672, "/fog", login)) as link:
        confirmed = link.channel()
        confirmed.confirm_delivery()
        yield confirmed


def test_what_a_login_prints_is_in_no_result(shop):
    assert json.loads(shop.type("status", "--json"))["verdict"] == "healthy"
    assert "Welcome" not in shop.type("backup", "shop.zip")


def test_the_data_moves_to_another_disk_although_up_is_killed(shop):
    with channel(shop, "mq2") as on:
        for kind in KINDS:
            fill(on, kind, OLD, kind)
    shop.on_members("mkdir /data; mount -t tmpfs -o mode=755 disk /data")
    shop.set(RABBITMQ_MNESIA_BASE=DATA)

    with shop.counted_traffic():
        with shop.start("up", "--yes") as first_run:
            assert any(": restarted" in line for line in first_run.stdout)
            os.killpg(first_run.pid, signal.SIGKILL)
        shop.type("up", "--yes")

    for name, kind in itertools.product(NAMES, KINDS):
        with channel(shop, name) as on:
            assert_holds(on, kind, OLD, kind)
    assert set(shop.on_members("ls -A /var/lib/rabbitmq/mnesia").values()) == {""}
    assert all(
        "data.mount" in units for units in shop.on_members("systemctl show -p Requires -p After rmqcluster").values()
    )
    assert DATA in shop.hosts["mq1"].type("rabbitmqctl eval 'rabbit:data_dir().'")


def test_a_stream_behind_closed_ports_is_named(shop, testbed):
    def is_named():
        with shop.start("status") as status:
            output = status.stdout.read()
        return "STUCK, nothing is confirmed: /fog blocked" in output and "6000 to 6500" in output

    with only_open(testbed, [port for port in documented_ports() if ":" not in port]):
        with channel(shop, "mq1") as on:
            declare(on, "blocked", "stream")
            on.connection.channel().basic_publish("", "blocked", b"waits")
        assert "6000 to 6500, without which streams cannot commit" in shop.type("check")
        wait_until(is_named, 2 * PATIENCE_SECONDS, "status names the stream")
    assert len(shop.versions()) == 3


def test_redis_starts_after_a_torn_write(shop):
    host = shop.hosts["mq1"]
    host.type(
        "systemctl stop rmqcluster-redis; cd /var/lib/rmqcluster-redis/appendonlydir;"
        "head -c 4096 /dev/zero >> $(ls -t *.incr.aof | head -n 1); systemctl start rmqcluster-redis"
    )

    wait_until(lambda: host.type("ss -Hltn 'sport = 15679'"), PATIENCE_SECONDS, "Redis listens")

    assert len(shop.versions()) == 3
    assert host.type("ls /var/lib/rmqcluster-redis/appendonlydir.damaged")


def test_clean_leaves_no_secret_and_the_hosts_take_a_new_cluster(shop):
    cookie = shop.project.variables["RABBITMQ_ERLANG_COOKIE"]

    assert f"{DATA}/rabbit@mq2" in shop.type("clean", "--name", "shop")

    places = "/etc /opt /usr/local /var/lib /data"
    leftovers = f"grep -rlF -e {cookie} {places} || true; find {places} -name 'rmqcluster*'"
    assert set(shop.on_members(leftovers).values()) == {""}
    assert set(shop.on_members("pgrep -f 'beam.sm[p]|redis-serve[r]' || true").values()) == {""}
    shop.set(CLUSTER_ID="another")
    assert "deploy" in shop.type("up", "--plan")
