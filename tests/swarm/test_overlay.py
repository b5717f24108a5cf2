"""A broken overlay on three hosts is named, and the printed advice cures it. Swarm's own port stays open."""

import json
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pika
import pytest

from rmqcluster.deploy.swarm.deploy.report import published_by_proxy
from rmqcluster.deploy.swarm.engine.client import Engine
from tests.support.common import wait_until
from tests.support.doctor import assert_nothing_is_unknown
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE
from tests.support.swarm.stack import BROKERS, MAKE_SECONDS, NAME, WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.alone]

ALL = "BROKEN OVERLAY between manager1 and manager2, manager1 and manager3, manager2 and manager3: "
THIRD = "BROKEN OVERLAY between manager1 and manager3, manager2 and manager3: "
DATA = ("4789/udp",)
GOSSIP = ("7946/tcp", "7946/udp")
WRONG_ADVICE = re.compile(r"start (at least|\d|the host|Redis|rabbit)|REDIS_(HOST|PASS)|fix DNS|clients unaffected")


@pytest.fixture(scope="module")
def stack(three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    directory = tmp_path_factory.mktemp("stack")
    stack = Stack(three, directory)
    stack.init(directory)
    stack.set(PUBLISH="1", POSTGRES="no")
    return stack


@pytest.fixture
def new(stack: Stack) -> Stack:
    if stack.brokers():
        stack.make("clean", STACK=NAME)
    stack.set(NETWORK_MTU="")
    return stack


@pytest.fixture
def running(stack: Stack) -> Stack:
    if not stack.is_whole():
        stack.succeeds("up", "--yes")
    return stack


def run(stack: Stack, *words: str, host: Host | None = None) -> "subprocess.CompletedProcess[str]":
    host = host or stack.swarm.manager
    began_at = time.monotonic()
    result = host.run(*stack.command(words, stack.directory), seconds=MAKE_SECONDS)
    print(f"{host.name}$ {' '.join(words)} ({time.monotonic() - began_at:.0f} s)\n{result.stdout}{result.stderr}")
    return result


def text_of_failure(stack: Stack, *words: str, host: Host | None = None) -> str:
    result = run(stack, *words, host=host)
    assert result.returncode != 0
    return " ".join((result.stderr if words[0] == "up" else result.stdout).split())


@contextmanager
def blocked(stack: Stack, hosts: Sequence[Host], ports: Sequence[str]) -> Iterator[None]:
    with ExitStack() as rules:
        for number, protocol in (port.split("/") for port in ports):
            rules.enter_context(stack.swarm.dropping(hosts, "-p", protocol, "--dport", number))
        yield


def opening(hosts: Sequence[Host], ports: Sequence[str]) -> str:
    """Return the advice that undoes `blocked`."""
    return f"open {' and '.join(ports)} on {', '.join(host.name for host in hosts)}, only"


def first_up(stack: Stack) -> str:
    error = text_of_failure(stack, "up", "--yes")
    seconds = time.time() - max(stack.running_since(name, stack.swarm.manager) for name in BROKERS)
    print(f"named {seconds:.0f} s after the last container ran")
    assert seconds < 60
    return error


def assert_names(text: str, *phrases: str) -> None:
    assert [phrase for phrase in phrases if phrase not in text] == []
    assert not WRONG_ADVICE.search(text)


def doctor_in_time(stack: Stack) -> str:
    """Return what `doctor` finds wrong on the third host."""
    began_at = time.monotonic()
    text = text_of_failure(stack, "doctor", host=stack.swarm.hosts[2])
    assert time.monotonic() - began_at < 30
    return text


def assert_every_manager_names(stack: Stack, *phrases: str) -> None:
    def status(host: Host) -> str:
        text = text_of_failure(stack, "status", host=host)
        # A new member without Redis exits, even while it is being asked.
        return text_of_failure(stack, "status", host=host) if text.startswith("UNKNOWN no member") else text

    assert_names(doctor_in_time(stack), *phrases)
    with ThreadPoolExecutor() as pool:
        for text in pool.map(status, stack.swarm.hosts):
            assert_names(text, *phrases)


def await_names(stack: Stack, count: int) -> None:
    """Wait until each member resolves this many members' names, its own included."""

    def counts() -> set[int]:
        return {len(stack.exec(name, "getent", "hosts", *BROKERS).stdout.splitlines()) for name in BROKERS}

    wait_until(lambda: counts() == {count}, WHOLE_SECONDS, f"each member resolves {count} names")


def follow_mtu_advice(stack: Stack, text: str) -> None:
    stack.set(NETWORK_MTU=re.findall(r"set NETWORK_MTU=(\d+) in \.env", text)[0])
    verbs = re.findall(r": ENV_FILE=\S+ rmqcluster (\w+)", text)
    assert verbs
    for verb in verbs:
        assert run(stack, verb, "--yes").returncode == 0


def assert_serves(stack: Stack) -> None:
    """The cluster becomes HEALTHY, and confirms a message of 200 kB through each proxy."""
    assert run(stack, "wait", "--whole", "--timeout=170").returncode == 0
    wait_until(lambda: run(stack, "status").stdout.startswith("HEALTHY"), WHOLE_SECONDS, "the cluster is healthy")
    with closing(Engine(stack.environment())) as engine:
        addresses = published_by_proxy(engine, NAME)["amqp"]
    assert len(addresses) == 3
    for address in addresses:
        url = f"amqp://admin:{stack.secrets()['MQ_ADMIN_PASS']}@{address}/%2Ffog?connection_attempts=10"
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            channel = connection.channel()
            channel.queue_declare("large", durable=True, arguments={"x-queue-type": "quorum"})
            channel.confirm_delivery()
            channel.basic_publish("", "large", bytes(200_000), mandatory=True)


@pytest.mark.parametrize(
    ("ports", "first_host", "links"), [(DATA, 0, ALL), (GOSSIP, 0, ALL), (DATA, 2, THIRD)], ids=["z1", "z2", "z3"]
)
def test_the_first_up_names_a_blocked_port(new: Stack, ports: Sequence[str], first_host: int, links: str) -> None:
    hosts = new.swarm.hosts[first_host:]
    with blocked(new, hosts, ports):
        error = first_up(new)
        assert_names(error, links, opening(hosts, ports))
        assert ("VMware" in error) == (ports == DATA)
        assert_every_manager_names(new, links, opening(hosts, ports))
    await_names(new, 3)
    assert run(new, "up", "--yes").returncode == 0
    assert_serves(new)


def test_z1_the_first_up_names_the_mtu(new: Stack) -> None:
    with new.swarm.dropping(new.swarm.hosts, "-p", "udp", "-m", "length", "--length", "1451:"):
        error = first_up(new)
        assert_names(error, ALL, "up to 1,400 bytes pass", "NETWORK_MTU=1450 ")
        follow_mtu_advice(new, error)
        assert_serves(new)
        assert_nothing_is_unknown(lambda: run(new, "doctor").stdout)


def test_z2_names_vanish_under_a_running_cluster(running: Stack) -> None:
    hosts = running.swarm.hosts
    with blocked(running, hosts, GOSSIP):
        await_names(running, 1)
        assert_every_manager_names(running, ALL, opening(hosts, GOSSIP))
    await_names(running, 3)
    assert_serves(running)


def test_z3_a_host_of_a_running_cluster_is_blocked(running: Stack) -> None:
    hosts = running.swarm.hosts[2:]
    with blocked(running, hosts, DATA):
        assert_every_manager_names(running, THIRD, opening(hosts, DATA))
    assert_serves(running)


def test_z4_large_packets_vanish_under_a_running_cluster(running: Stack) -> None:
    with running.swarm.dropping(running.swarm.hosts, "-p", "udp", "-m", "length", "--length", "1421:"):
        assert_every_manager_names(running, ALL, "NETWORK_MTU=1420 ")
        follow_mtu_advice(running, " ".join(json.loads(run(running, "status", "--json").stdout)["do"]))
        assert_serves(running)


def test_a_link_between_two_other_hosts_is_named(running: Stack) -> None:
    _, second, third = running.swarm.hosts
    named = "BROKEN OVERLAY between manager2 and manager3: "
    with running.swarm.dropping([third], "-p", "udp", "--dport", "4789", senders=[second]):
        wait_until(lambda: named in run(running, "status").stdout, WHOLE_SECONDS, "the first manager names it")


def test_doctor_ends_on_a_host_that_is_cut_off_and_nobody_blames_the_overlay(running: Stack) -> None:
    third = running.swarm.hosts[2]
    third.cut()
    try:
        assert "OVERLAY" not in run(running, "status").stdout
        assert "OK configuration" in doctor_in_time(running)
    finally:
        third.heal()
        running.swarm.await_managers()


def test_a_network_with_a_guest_gets_an_mtu_and_encryption_by_the_printed_steps(running: Stack) -> None:
    manager = running.swarm.manager
    options = ["--detach", "--no-healthcheck", "--no-resolve-image", "--endpoint-mode=dnsrr", "--stop-signal=KILL"]
    manager.docker(
        "service", "create", "--name=shop", "--network=fog-network", *options, "--entrypoint=sleep", IMAGE, "1d"
    )
    compose = running.directory / "compose.yml"
    edit = 'driver: overlay\n    driver_opts: {encrypted: "", com.docker.network.driver.mtu: "1400"}'
    compose.write_text(compose.read_text().replace("driver: overlay", edit))
    running.set(NETWORK_MTU="")
    containers = running.brokers()

    refusal = run(running, "up", "--yes")
    assert refusal.returncode != 0
    assert "shop" in run(running, "down", "--plan").stderr
    assert running.brokers() == containers
    detach, attach = re.findall(r"(?m)^ +docker (service update .* shop)$", refusal.stdout + refusal.stderr)
    manager.docker(*detach.split())
    assert run(running, "down", "--yes").returncode == 0
    up = run(running, "up", "--yes")
    manager.docker(*attach.split())

    live = json.loads(manager.docker("network", "inspect", "--format={{json .Options}}", "fog-network"))
    assert (live["encrypted"], live["com.docker.network.driver.mtu"]) == ("", "1400")
    with manager.on_its_network():
        ipsec_states = manager.run("ip", "xfrm", "state").stdout
    if "proto esp" in ipsec_states:
        assert up.returncode == 0
        assert_serves(running)
    else:  # This kernel cannot encrypt, so nothing passes.
        assert_names(" ".join(up.stderr.split()), ALL, "IP protocol 50")
