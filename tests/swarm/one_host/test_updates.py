"""A changed line reaches the running stack."""

import base64
import http.client
import re
import socket

import pytest

from tests.support.swarm.images import Images
from tests.support.swarm.stack import (
    BROKERS,
    COMES_BACK_SECONDS,
    NAME,
    Stack,
    restarted,
)

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


@pytest.mark.smoke
def test_x3_up_restarts_one_broker_after_the_other(stack: Stack) -> None:
    """X3: `make up` with one changed line shows it, and the next broker goes only when the last has caught up.

    Here also a changed password: it holds when all are through, though they are configured differently in the meantime.
    """
    host, worker, password = stack.swarm.manager, "worker1", "another-password-of-the-worker"
    before = {name: stack.container(name, host) for name in BROKERS}
    stack.set(RMQCLUSTER_SETTLE_SECONDS="5", MQ_NODE1_PASS=password)
    with stack.under_load(restarts=BROKERS):
        said = stack.make("up")
    after = {name: stack.container(name, host) for name in BROKERS}

    assert "RMQCLUSTER_SETTLE_SECONDS: not set -> 5" in said.splitlines()
    assert sorted(restarted(said)) == list(BROKERS)
    assert all(before[name] != after[name] for name in BROKERS)
    assert "HEALTHY" in said
    host.docker("exec", after["rabbitmq2"], "rabbitmqctl", "authenticate_user", worker, password)


def test_an_application_is_added_and_gets_a_new_password_without_a_restart(stack: Stack) -> None:
    host = stack.swarm.manager
    before = {name: stack.container(name, host) for name in BROKERS}
    stack.set(MQ_APP2_USER="blog", MQ_APP2_VHOST="blog", MQ_APP2_PASS="the-blogs-first-password")
    old = stack.secrets()
    with stack.under_load(restarts=()):
        said = stack.succeeds("up") + stack.succeeds("rotate", "MQ_APP1_PASS", "MQ_APP2_PASS")
    new = stack.secrets()
    assert "add account blog" in said
    assert before == {name: stack.container(name, host) for name in BROKERS}

    for name in BROKERS:  # each comes back with its old settings, and the lease moves
        host.docker("kill", before[name])
        stack.await_new_container(name, host, before[name], COMES_BACK_SECONDS)
        stack.await_whole()
    for variable, user in (("MQ_APP1_PASS", "app1"), ("MQ_APP2_PASS", "blog")):
        assert old[variable] not in said
        assert new[variable] not in said
        doctor = host.run(*stack.command(["doctor", "--connect", "--account", user], stack.directory), seconds=120)
        assert re.search(rf"{user} at .* came back", " ".join(doctor.stdout.split())), doctor.stdout + doctor.stderr
    assert "up to date" in stack.succeeds("up")

    stack.set(MQ_APP1_PASS=old["MQ_APP1_PASS"])
    assert "rotated out (MQ_APP1_PASS)" in stack.run_swarm("up", "--yes").stderr
    stack.set(MQ_APP1_PASS=new["MQ_APP1_PASS"])


def test_x2_a_raw_deployment_restarts_all_at_once_and_recovers(stack: Stack) -> None:
    """X2: `docker stack deploy` with one changed line: an outage, said as one, and then everything is there again."""
    host = stack.swarm.manager
    before = {name: stack.container(name, host) for name in BROKERS}
    stack.set(RMQCLUSTER_SETTLE_SECONDS="6")
    file = stack.env_file.with_suffix(".yml")
    file.write_text(stack.render())
    with stack.under_load(restarts=BROKERS):
        host.docker("stack", "deploy", "--resolve-image", "never", "-c", str(file), NAME, seconds=120)
        after = {name: stack.await_new_container(name, host, before[name], COMES_BACK_SECONDS) for name in BROKERS}
    assert after == {name: stack.container(name, host) for name in BROKERS}, "a broker was restarted again"


def test_ports_are_published_one_broker_after_the_other(stack: Stack) -> None:
    """`PUBLISH=1` on a stack that runs: the new ports are named, no client notices, and the page asks for a login."""
    stack.set(PUBLISH="1")
    with stack.under_load(restarts=BROKERS):
        said = stack.make("up")
    print(said)
    assert "rabbitmq2: port 5673 for 5672: published" in said
    assert sorted(restarted(said)) == list(BROKERS)
    with socket.create_connection((stack.swarm.manager.address, 5673), 5):
        pass
    page = re.findall(r"page of rabbitmq2 +http://([\d.]+):(15681)/", stack.make("rabbitmq-ui"))
    answers = []
    for password in ("wrong", stack.secrets()["RMQCLUSTER_HTTP_TOKEN"]):
        connection = http.client.HTTPConnection(*page[0], timeout=10)
        login = base64.b64encode(f"me:{password}".encode()).decode()
        connection.request("GET", "/", headers={"Authorization": f"Basic {login}"})
        answers.append(connection.getresponse().status)
        connection.close()
    assert answers == [401, 200]


def test_up_fails_if_a_new_proxy_does_not_stay_up(stack: Stack, images: Images) -> None:
    """The service is new, as in a first `up`, so there is no update that Swarm could pause."""
    host = stack.swarm.manager
    dying = "rmqcluster/dying-proxy:test"
    script = r"printf '#!/bin/sh\nsleep 1; echo out of luck; exit 1\n' >$(command -v haproxy)"
    host.docker(
        "run",
        "--name=dying",
        "--network=none",
        "--user=0",
        "--entrypoint=sh",
        images.names["PROXY_IMAGE"],
        "-c",
        script,
    )
    host.docker("commit", "dying", dying)
    host.docker("rm", "dying")
    host.docker("service", "rm", f"{NAME}_rabbitmq-proxy")
    try:
        for _ in range(2):  # the second has nothing to deploy
            said = stack.fails("up", PROXY_IMAGE=dying)
            assert "rabbitmq-proxy does not run: failed on" in said, said
            assert "| out of luck" in said, said
    finally:
        said = stack.make("up")
    assert "rabbitmq-proxy: 1 of 1 running" in said
