"""One cluster with talkative logins, behind exactly the documented firewall, is changed and then removed."""

import itertools
import json
import os
import re
import signal
from contextlib import suppress

import pytest

from rmqcluster.broker.node import move_mark
from rmqcluster.deploy.hosts import aliases
from rmqcluster.deploy.hosts.project import host_of
from rmqcluster.errors import ExitCode
from tests.support import second_year
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redeclared import declare
from tests.support.systemd.files import PROJECT
from tests.support.systemd.testbed import SUDO_USER, systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.release, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3", "mq4")
MARK = f"/var/lib/rabbitmq/mnesia/{move_mark.FILE_NAME}"
DATA = "/data/rabbitmq"


def documented_ports():
    page = (PROJECT / "docs/plan.md").read_text()
    [row] = re.findall(r"^\| plain hosts \| the other members \|(.*)", page, re.MULTILINE)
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
    shop.type("init", "--no-production", "--hosts", f"mq1,{SUDO_USER}@mq2,mq3")
    shop.set(TLS="both")
    (shop.directory / "enabled_plugins").write_text(second_year.PLUGINS)
    with only_open(testbed, [port for port in documented_ports() if port != "25672"]):
        assert "cannot reach its TCP ports 25672" in shop.type("up", code=ExitCode.DEGRADED)
    assert "cannot reach" not in shop.type("up")
    return shop


def channel(shop, name):
    return second_year.channel((shop.hosts[name].address, 5672), shop.project.variables["MQ_ADMIN_PASS"])


def assert_nothing_is_lost(shop):
    password = shop.project.variables["MQ_ADMIN_PASS"]
    addresses = [(shop.hosts[host_of(host)].address, 5672) for host in shop.project.hosts]
    second_year.assert_belongings(addresses, (addresses[0][0], 1883), password)


def kill_up_when(shop, condition, what):
    with shop.start("up", "--yes") as command:
        try:
            wait_until(lambda: command.poll() is not None or condition(), 3 * PATIENCE_SECONDS, what)
            assert command.poll() is None, "it has ended before it was killed"
        finally:
            with suppress(ProcessLookupError):
                os.killpg(command.pid, signal.SIGKILL)
            print(command.stdout.read())


def test_what_a_login_prints_is_in_no_result(shop):
    assert json.loads(shop.type("status", "--json"))["verdict"] == "healthy"
    assert "Welcome" not in shop.type("backup", "shop.zip")


def test_a_member_moves_to_a_fourth_host_although_up_is_killed(shop):
    old = shop.hosts["mq1"]
    new = shop.hosts["mq4"]
    second_year.leave_belongings((old.address, 5672), (old.address, 1883), shop.project.variables["MQ_ADMIN_PASS"])
    others = {name: start for name, start in shop.invocations().items() if name != "mq1"}

    with shop.counted_traffic():
        shop.set(MEMBER_HOSTS=f"mq1=mq4,{SUDO_USER}@mq2,mq3")
        kill_up_when(shop, new.path(MARK).exists, "the copy begins")
        assert "moves from mq1 to mq4" in shop.type("up", "--plan")
        with shop.start("up", "--yes") as interrupted:
            assert any("is stopped for the rest" in line for line in interrupted.stdout)
            os.killpg(interrupted.pid, signal.SIGINT)
            assert "mq1 is started again on mq1" in interrupted.stdout.read()
        assert len(shop.versions()) == 3
        kill_up_when(shop, lambda: not old.path("/run/rmqcluster").exists(), "the member stops")
        shop.type("up", "--yes")

    assert_nothing_is_lost(shop)
    assert shop.invocations().items() > others.items()
    assert old.type("find /var/lib/rabbitmq/mnesia /etc/rmqcluster /opt/rmqcluster* -type f || true") == ""
    assert "server mq1 mq4:5672" in shop.type("haproxy")
    assert "up to date" in shop.type("up", "--plan")


def test_the_name_of_a_moved_member_outlasts_a_new_hosts_file(shop):
    host = shop.hosts["mq2"]
    written = host.type("cat /etc/hosts")

    host.type("cat > /etc/hosts.new; mv /etc/hosts.new /etc/hosts", aliases.with_aliases(written, {}))

    wait_until(lambda: host.type("cat /etc/hosts") == written, PATIENCE_SECONDS, "the alias is back")
    assert host.type("getent hosts mq1").split()[0] == shop.hosts["mq4"].address


def test_a_new_application_restarts_no_broker(shop):
    before = shop.invocations()
    shop.set(**second_year.APPLICATION)

    with shop.counted_traffic():
        shop.type("up")

    second_year.assert_application_works([(shop.hosts[name].address, 5672) for name in before])
    assert shop.invocations() == before


def test_the_data_moves_to_another_disk_although_up_is_killed(shop):
    shop.on_members("mkdir /data; mount -t tmpfs -o mode=755 disk /data")
    shop.set(RABBITMQ_MNESIA_BASE=DATA)

    with shop.counted_traffic():
        with shop.start("up", "--yes") as first_run:
            assert any(": restarted" in line for line in first_run.stdout)
            os.killpg(first_run.pid, signal.SIGKILL)
        shop.type("up", "--yes")

    assert_nothing_is_lost(shop)
    assert set(shop.on_members("ls -A /var/lib/rabbitmq/mnesia").values()) == {""}
    assert all(
        "data.mount" in units for units in shop.on_members("systemctl show -p Requires -p After rmqcluster").values()
    )
    assert DATA in shop.hosts["mq2"].type("rabbitmqctl eval 'rabbit:data_dir().'")


def test_a_stream_behind_closed_ports_is_named(shop, testbed):
    def is_named():
        with shop.start("status") as status:
            output = status.stdout.read()
        return "STUCK, nothing is confirmed: /fog blocked" in output and "6000 to 6500" in output

    with only_open(testbed, [port for port in documented_ports() if ":" not in port]):
        with channel(shop, "mq2") as on:
            declare(on, "blocked", "stream")
            on.connection.channel().basic_publish("", "blocked", b"waits")
        assert "6000 to 6500, without which streams cannot commit" in shop.type("check")
        wait_until(is_named, 2 * PATIENCE_SECONDS, "status names the stream")
    assert len(shop.versions()) == 3


def test_redis_starts_after_a_torn_write(shop):
    host = shop.hosts[host_of(shop.project.redis_on)]
    host.type(
        "systemctl stop rmqcluster-redis; cd /var/lib/rmqcluster-redis/appendonlydir;"
        "head -c 4096 /dev/zero >> $(ls -t *.incr.aof | head -n 1); systemctl start rmqcluster-redis"
    )

    wait_until(lambda: host.type("ss -Hltn 'sport = 15678'"), PATIENCE_SECONDS, "Redis listens")

    assert len(shop.versions()) == 3
    assert host.type("ls /var/lib/rmqcluster-redis/appendonlydir.damaged")


def test_clean_leaves_no_secret_and_the_hosts_take_a_new_cluster(shop):
    cookie = shop.project.variables["RABBITMQ_ERLANG_COOKIE"]

    assert f"{DATA}/rabbit@mq2" in shop.type("clean", "--name", "shop")

    places = "/etc /opt /usr/local /var/lib /data"
    leftovers = f"grep -rlF -e {cookie} {places} || true; find {places} -name 'rmqcluster*'"
    assert set(shop.on_members(leftovers).values()) == {""}
    assert set(shop.on_members("pgrep -f 'beam.sm[p]|redis-serve[r]' || true").values()) == {""}
    assert not any("rmqcluster" in hosts for hosts in shop.on_members("cat /etc/hosts").values())
    shop.set(CLUSTER_ID="another")
    assert "deploy" in shop.type("up", "--plan")
