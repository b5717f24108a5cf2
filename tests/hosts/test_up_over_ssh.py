"""The life of one cluster that `up` deploys to hosts with a real systemd and sshd. Each test can run alone."""

import json
import os
import signal
import socket
import ssl

import pytest

from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.systemd.testbed import SUDO_USER, systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1800)]

THREE = f"mq1,{SUDO_USER}@mq2,mq3"


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    top = tmp_path_factory.mktemp("workstation")
    with systemd_hosts(["mq1", "mq2", "mq3", "mq4", "mq5"]) as testbed:
        shop = Workstation(testbed, install(top), top / "shop")
        shop.type("init", "--no-production", "--hosts", THREE)
        shop.type("up")
        yield shop


@pytest.mark.release
def test_two_commands_give_a_serving_cluster(shop):
    before = shop.invocations()

    assert "HEALTHY" in shop.type("status")
    assert "up to date" in shop.type("up")
    assert shop.invocations() == before


@pytest.mark.release
def test_an_edit_reaches_every_member_and_replaces_one_made_on_a_host(shop):
    conf = shop.directory / "rabbitmq.conf"
    conf.write_text(conf.read_text().replace("heartbeat = 60", "heartbeat = 45"))
    shop.hosts["mq3"].type("echo 'consumer_timeout = 999999' >> /etc/rabbitmq/rabbitmq.conf")
    before = shop.invocations()

    with shop.counted_traffic():
        output = shop.type("up")

    assert "rabbitmq.conf: heartbeat 60 -> 45" in output
    assert "mq3: /etc/rabbitmq/rabbitmq.conf was edited on the host" in output
    assert set(shop.on_members("cat /etc/rabbitmq/rabbitmq.conf").values()) == {conf.read_text().strip()}
    assert not shop.invocations().items() & before.items()
    assert "{ok,45}" in shop.hosts["mq3"].type("rabbitmqctl eval 'application:get_env(rabbit, heartbeat).'")


@pytest.mark.slow
def test_a_bad_edit_stops_at_the_first_member_and_is_taken_back(shop):
    conf = shop.directory / "rabbitmq.conf"
    good = conf.read_text()
    before = shop.invocations()
    try:
        conf.write_text(f"{good}hartbeat = 5\n")
        assert "hartbeat" in shop.type("up", code=ExitCode.DEGRADED)
        assert shop.invocations() == before

        conf.write_text(f"{good}prometheus.tcp.port = 22\n")  # valid, but sshd has that port
        with shop.counted_traffic():
            output = shop.type("up", code=ExitCode.UNREACHABLE)
    finally:
        conf.write_text(good)

    assert "was rolled back, and serves again" in output
    assert len(shop.invocations().items() & before.items()) == 2
    assert "up to date" in shop.type("up")


@pytest.mark.slow
def test_upgraded_packages_are_rolled_out(shop):
    with shop.counted_traffic():
        [version] = {host.upgrade_rabbitmq() for host in shop.hosts.values()}
        assert "a restart would upgrade RabbitMQ" in shop.type("restart", "--yes", code=ExitCode.DEGRADED)
        shop.type("up")

    assert set(shop.versions().values()) == {version}


@pytest.mark.slow
def test_tls_is_turned_on(shop):
    shop.set(TLS="both")

    with shop.counted_traffic():
        shop.type("up")

    context = ssl.create_default_context(cafile=shop.directory / "tls/ca.pem")
    for name in shop.versions():
        with socket.create_connection((shop.hosts[name].address, 5671)) as connection:
            context.wrap_socket(connection, server_hostname=name).close()


@pytest.mark.slow
def test_a_rotation_that_is_killed_is_continued(shop):
    names = ("RABBITMQ_ERLANG_COOKIE", "REDIS_PASS", "MQ_APP1_PASS")
    old = shop.project.variables

    with shop.counted_traffic():
        with shop.start("rotate", *names) as first_run:
            assert any("drain, restart" in line and line.startswith("step") for line in first_run.stdout)
            assert "another command is changing" in shop.type("up", code=ExitCode.TRY_AGAIN)
            assert any(": restarted" in line for line in first_run.stdout)
            os.killpg(first_run.pid, signal.SIGKILL)
        new = shop.project.variables
        output = shop.type("rotate", *names)

    assert "continuing the rotation" in output
    assert "another cookie" not in output
    assert shop.project.variables == new
    assert all(old[name] != new[name] for name in names)
    assert set(shop.on_members("cat /var/lib/rabbitmq/.erlang.cookie").values()) == {new[names[0]]}
    logged = shop.printed + "".join(shop.on_members("journalctl --all").values())  # sudo logs its command lines
    assert not any(values[name] in logged for name in names for values in (old, new))


@pytest.mark.slow
def test_it_grows_to_five_and_back(shop):
    with shop.counted_traffic():
        shop.set(MEMBER_HOSTS=f"{THREE},mq4,mq5")
        shop.type("scale", "5")
        assert len(shop.versions()) == 5
        shop.set(MEMBER_HOSTS=THREE)
        shop.type("scale", "3", "--yes")

    assert set(shop.versions()) == {"mq1", "mq2", "mq3"}
    shop.hosts["mq5"].type("test ! -e /etc/rmqcluster/.env; ! systemctl is-active rmqcluster")


@pytest.mark.slow
def test_the_host_of_redis_comes_back_from_a_reboot_by_itself(shop):
    with shop.counted_traffic():
        shop.hosts["mq1"].reboot()
        assert len(shop.versions()) == 3

    assert "up to date" in shop.type("up", "--plan")


@pytest.mark.slow
def test_a_host_that_returns_with_the_old_redis_takes_no_lease_and_is_corrected(shop):
    shop.set(REDIS_ON="mq3")
    shop.type("up")
    returning = shop.hosts["mq3"]

    with shop.counted_traffic():
        returning.power_off()
        shop.set(REDIS_ON="mq1")
        assert "Redis is in place" in shop.type("up", code=ExitCode.DEGRADED)
        returning.power_on()
        await_log(returning, "Server startup complete")
        shop.type("status", code=ExitCode.DEGRADED)
        assert_has_no_lease(returning)
        before = shop.invocations()
        shop.type("up")

    assert len(shop.versions()) == 3
    assert shop.invocations() == before
    returning.type("! systemctl is-active rmqcluster-redis")


def await_log(host, text):
    wait_until(lambda: text in host.type("journalctl --boot --unit=rmqcluster"), 2 * PATIENCE_SECONDS, text)


def assert_has_no_lease(host):
    """Check that this host runs a Redis, in which nobody acts for the cluster."""
    login = ". /etc/rmqcluster/.env; export REDISCLI_AUTH=$REDIS_PASS; [ $REDIS_TLS = false ] || tls=--tls"
    client = "redis-cli $tls --cacert /etc/rmqcluster/issued/ca.pem -p $REDIS_PORT --user rmqcluster"
    assert host.type(f"{login}; {client} pttl rabbitmq:monitor:lease") == "-2\n"


@pytest.mark.slow
def test_the_dead_host_of_redis_is_replaced_without_restarting_the_others(shop):
    before = shop.invocations()

    with shop.counted_traffic():
        shop.hosts["mq1"].power_off()
        shop.set(MEMBER_HOSTS=f"{SUDO_USER}@mq2,mq3,mq4", REDIS_ON="mq2")
        assert "forget -- rabbit@mq1" in shop.type("up", code=ExitCode.DEGRADED)
        shop.type("forget", "rabbit@mq1", "--yes", "--node", "rabbit@mq1")
        shop.type("up")

    assert set(shop.versions()) == {"mq2", "mq3", "mq4"}
    assert len(shop.invocations().items() & before.items()) == 2
    assert "mq1" not in shop.type("doctor")

    with shop.counted_traffic():
        shop.hosts["mq1"].power_on()
        await_log(shop.hosts["mq1"], "BOOT FAILED")  # at once with Mnesia, and after five minutes with Khepri
        assert shop.hosts["mq1"].type("ss -Hltn 'sport = 5672'") == ""
        assert_has_no_lease(shop.hosts["mq1"])
        assert set(shop.versions()) == {"mq2", "mq3", "mq4"}
    shop.hosts["mq1"].power_off()


@pytest.mark.slow
def test_definitions_and_everyday_commands_need_no_restart(shop):
    before = shop.invocations()
    file = shop.directory / "definitions.json"
    definitions = json.loads(file.read_text())
    definitions["queues"].append(definitions["queues"][0] | {"name": "it's $(new)"})
    file.write_text(json.dumps(definitions))

    shop.type("up")

    assert "it's $(new)" in shop.type("queues")
    shop.type("provision", "--plan", "--file", "definitions.json")
    shop.type("doctor", "--connect")
    shop.type("finalize", "--keep-mnesia", "--yes")
    assert "/fog" in shop.type("shell", "rabbitmq", "--", "rabbitmqctl", "list_vhosts")
    shop.type("backup", "shop.zip")
    shop.type("restore", "--plan", "shop.zip")
    assert "mq3:5672" in shop.type("haproxy")
    assert [line["member"] for line in json.loads(shop.type("logs", "mq3", "--lines=2", "--json"))] == [
        "rabbit@mq3"
    ] * 2
    assert shop.invocations() == before


@pytest.mark.slow
def test_a_restart(shop):
    before = shop.invocations()

    with shop.counted_traffic():
        shop.type("restart", "--yes")

    assert not shop.invocations().items() & before.items()


@pytest.mark.slow
def test_down_keeps_the_messages(shop):
    with shop.counted_traffic():
        shop.type("down", "--yes")
        assert set(shop.on_members("systemctl is-enabled rmqcluster || true").values()) == {"disabled"}
        shop.type("up")


@pytest.mark.slow
def test_the_plain_ports_are_closed(shop):
    for mode in ("both", "1"):
        shop.set(TLS=mode)
        shop.type("up", "--yes")

    assert len(shop.versions()) == 3
    assert set(shop.on_members("ss -Hltn '( sport = 5672 or sport = 15679 )'").values()) == {""}
