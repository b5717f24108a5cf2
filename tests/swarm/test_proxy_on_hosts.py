"""The proxy on three hosts. The tests follow each other."""

import csv
import re
import socket
import ssl
import subprocess
import sysconfig
import time
from itertools import pairwise

import pytest

from rmqcluster.base.config.policy import Policy
from rmqcluster.deploy.swarm.facts import PROXY
from tests.support.common import wait_until
from tests.support.proxy_rig import OPEN
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import IMAGE
from tests.support.swarm.stack import BROKERS, COMES_BACK_SECONDS, NAME, SERVE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(900), pytest.mark.alone]

PAUSE_SECONDS = Policy().grace_seconds + 18  # with Celery's own delays; without a proxy it takes minutes
SHOP = """
import os, time
from celery import Celery

app = Celery("shop", broker=os.environ["AMQP_URL"])

@app.task(name="note")
def note():
    os.write(1, f"done at {time.time()}\\n".encode())
"""
PROGRAMS = {
    "worker": f"{SHOP}app.worker_main(['worker'])",
    "publisher": f"{SHOP}while True: note.delay(); note(); time.sleep(0.1)",
}
CONTROL = """
import socket, sys
with socket.socket(socket.AF_UNIX) as control:
    control.connect("/proc/1/root/tmp/haproxy.sock")
    control.sendall(sys.argv[1].encode() + b"\\n")
    print(control.makefile().read())
"""
SHAKE_HANDS = """
import socket, ssl, sys
context = ssl.create_default_context(cafile="/run/secrets/tls_ca")
context.wrap_socket(socket.create_connection((sys.argv[1], 5671), 20), server_hostname=sys.argv[1]).close()
print(*socket.gethostbyname_ex(sys.argv[1])[2])
"""


@pytest.fixture(scope="module")
def stack(three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    directory = tmp_path_factory.mktemp("stack")
    stack = Stack(three, directory)
    stack.init(directory)
    stack.set(TLS="both", PUBLISH="1", POSTGRES="no", RMQCLUSTER_QUORUM_VHOSTS="all")
    assert f"{PROXY}: 3 of 3 running" in stack.succeeds("up", "--yes")
    return stack


def control(stack: Stack, command: str) -> str:
    """Ask the first host's proxy."""
    host = stack.swarm.hosts[0]
    beside = ["--rm", "--network=none", "--user=99:99", f"--pid=container:{stack.container(PROXY, host)}"]
    return host.docker("run", *beside, "--entrypoint=python3", IMAGE, "-c", CONTROL, command)


def servers(stack: Stack) -> dict[str, dict[str, str]]:
    rows = csv.DictReader(control(stack, "show stat").splitlines())
    return {row["svname"]: row for row in rows if row["# pxname"] == "amqp"}


def address(stack: Stack, service: str, host: Host) -> str:
    template = '{{(index .NetworkSettings.Networks "fog-network").IPAddress}}'
    return host.docker("inspect", "--format", template, stack.container(service, host))


def times(host: Host, container: str) -> list[float]:
    return sorted(map(float, re.findall(r"done at (\S+)", host.docker("logs", container))))


def assert_answers(stack: Stack, port: int, request: bytes, answer: bytes) -> None:
    context = ssl.create_default_context(cafile=stack.directory / "tls" / NAME / "ca.pem")
    for host in stack.swarm.hosts:
        with (
            socket.create_connection((host.address, port), 20) as plain,
            context.wrap_socket(plain, server_hostname=host.address) as connection,
        ):
            connection.sendall(request)
            assert connection.recv(len(answer)) == answer


def test_each_name_leads_to_its_proxies_and_verifies(stack: Stack) -> None:
    own = {
        f"{host.docker('info', '--format={{.Swarm.NodeID}}')}.{PROXY}.internal": address(stack, PROXY, host)
        for host in stack.swarm.hosts
    }
    for member, name in zip(BROKERS, own, strict=True):
        done = stack.exec(member, "python3", "-c", SHAKE_HANDS, name)
        assert set(done.stdout.split()) == {own[name]}, done.stderr
    assert set(stack.exec("rabbitmq1", "python3", "-c", SHAKE_HANDS, PROXY).stdout.split()) == set(own.values())
    assert_answers(stack, 5681, b"AMQP\0\0\x09\x01", b"\x01\0\0")


def start_celery(stack: Stack, host: Host) -> dict[str, str]:
    """With the URL that `up` prints, but without TLS."""
    said = stack.succeeds("up", "--yes")
    assert "up to date" in said
    [option] = re.findall(r"--env (AMQP_URL=\"[^\"]*Node.ID[^\"]*\")", said)
    variable = subprocess.check_output(["sh", "-c", f"printf %s {option}"], text=True, timeout=10)
    options = ["--detach", "--no-resolve-image", "--no-healthcheck", "--network=fog-network", "--endpoint-mode=dnsrr"]
    options += [f"--constraint=node.hostname=={host.name}", "--restart-condition=none", "--entrypoint=python3"]
    options += [f"--mount=type=bind,source={sysconfig.get_path('purelib')},target=/site,ro", "--env=PYTHONPATH=/site"]
    options += ["--env", variable.replace("amqps:", "amqp:").replace(":5671/", ":5672/")]
    for name, program in PROGRAMS.items():
        host.docker("service", "create", f"--name={NAME}_{name}", *options, IMAGE, "-c", program)
    return {name: stack.await_new_container(name, host, "") for name in PROGRAMS}


def test_celery_goes_on_through_the_loss_of_another_host(stack: Stack) -> None:
    own, _, lost = stack.swarm.hosts
    control(stack, "set weight amqp/rabbitmq1 0; set weight amqp/rabbitmq2 0")
    containers = start_celery(stack, own)
    wait_until(lambda: times(own, containers["worker"]), SERVE_SECONDS, "the worker runs tasks")
    control(stack, "set weight amqp/rabbitmq1 1; set weight amqp/rabbitmq2 1")
    before = servers(stack)
    assert int(before["rabbitmq3"]["scur"]) == int(before["BACKEND"]["scur"]) >= len(PROGRAMS)

    lost.lose()
    end = time.time() + PAUSE_SECONDS
    wait_until(lambda: times(own, containers["worker"])[-1] > end, SERVE_SECONDS, "the worker goes on")

    for name, container in containers.items():
        pause = max(later - earlier for earlier, later in pairwise(times(own, container)))
        print(f"the {name} paused for {pause:.1f} s")
        assert pause < PAUSE_SECONDS
        assert stack.container(name, own) == container
    own.docker("service", "rm", *(f"{NAME}_{name}" for name in PROGRAMS))


def test_a_member_is_used_again_at_its_new_address(stack: Stack) -> None:
    lost = stack.swarm.hosts[2]
    stack.swarm.await_states("Down", lost)
    assert f"{PROXY}: 2 of 2 running" in stack.run_swarm("health").stdout
    assert "members/rabbitmq3 is DOWN" in stack.succeeds("logs", PROXY)
    before = servers(stack)["rabbitmq3"]

    lost.start()
    wait_until(lambda: servers(stack)["rabbitmq3"]["status"] in OPEN, COMES_BACK_SECONDS, "the proxy has it back")

    def gets_clients() -> bool:
        for _ in range(2 * len(BROKERS)):
            with socket.create_connection((stack.swarm.hosts[0].address, 5682), 20) as connection:
                connection.sendall(b"AMQP\0\0\x09\x01")
                assert connection.recv(1) == b"\x01"
        return int(servers(stack)["rabbitmq3"]["stot"]) > int(before["stot"])

    # The port that the proxy checks opens before the one for clients. Until then, the others have to serve them.
    wait_until(gets_clients, SERVE_SECONDS, "the member gets clients")
    after = servers(stack)["rabbitmq3"]
    assert before["addr"] != after["addr"] == f"{address(stack, 'rabbitmq3', lost)}:5672"
    stack.swarm.await_managers()
    stack.await_whole()


def test_it_follows_a_plugin(stack: Stack) -> None:
    stack.init(stack.directory, "rabbitmq_stomp")
    stack.set(PUBLISH_PROTOCOLS="1")

    assert f"{PROXY}: its clients are disconnected" in stack.succeeds("up", "--yes")

    login = f"CONNECT\nhost:app1\nlogin:app1\npasscode:{stack.secrets()['MQ_APP1_PASS']}\n\n\0"
    assert_answers(stack, 61634, login.encode(), b"CONNECTED")
