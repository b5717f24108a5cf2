"""Services that are changed with `docker service`: no data is lost, it is noticed, and `up` puts them back."""

import json
import subprocess

import pytest

from tests.support.common import wait_until
from tests.support.swarm.stack import COMES_BACK_SECONDS, MAKE_SECONDS, NAME, POSTGRES, REDIS, Stack, restarted
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("by-hand")]
UP_TO_DATE = "the running stack is up to date"
REFUSAL = "another container uses the volume"
READY = "eady to accept connections"  # Redis begins it with a capital


@pytest.fixture(scope="module")
def stack(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    stack = Stack(single, tmp_path_factory.mktemp("stack"))
    stack.init(tmp_path_factory.mktemp("place"))
    stack.set(TLS="1")  # it wraps PostgreSQL's entrypoint too
    stack.succeeds("up", "--yes")
    return stack


def update(stack: Stack, service: str, *options: str) -> None:
    stack.swarm.manager.docker("service", "update", "--detach", "--no-resolve-image", *options, f"{NAME}_{service}")


def status(stack: Stack, *options: str) -> "subprocess.CompletedProcess[str]":
    return stack.swarm.manager.run(*stack.command(["status", *options], stack.directory), seconds=MAKE_SECONDS)


def changed(stack: Stack) -> dict[str, list[str]]:
    return dict(json.loads(status(stack, "--json").stdout)["changed_by_hand"])


def second_container(stack: Stack, service: str, first: str) -> str:
    def others() -> set[str]:
        return set(stack.container(service, stack.swarm.manager).split()) - {first}

    return wait_until(others, COMES_BACK_SECONDS, f"{service} has another container").pop()


def log_of_start(stack: Stack, container: str) -> str:
    def decided() -> str:
        done = stack.swarm.manager.run("docker", "logs", container)
        log = done.stdout + done.stderr
        return log if any(words in log for words in (REFUSAL, READY, "Permission denied")) else ""

    return wait_until(decided, COMES_BACK_SECONDS, "the server starts, or says why not")


def test_a_second_server_stays_off_the_volume(stack: Stack) -> None:
    host = stack.swarm.manager
    stack.sql("create table kept as select generate_series(1, 100)")
    servers = {name: stack.container(name, host) for name in (POSTGRES, REDIS)}
    for name, first in servers.items():
        host.docker("service", "scale", "--detach", f"{NAME}_{name}=2")
        second = second_container(stack, name, first)
        log = log_of_start(stack, second)
        assert READY not in log
        assert REFUSAL in log
        addresses = stack.exec("rabbitmq1", "getent", "ahostsv4", name).stdout.splitlines()
        assert len({line.split()[0] for line in addresses}) == 1
        host.run("docker", "kill", second)  # its failed task is newer than the one that serves

    warned = status(stack, "--fail-on-warning")
    assert warned.returncode == 1
    assert "postgres: replicas (2 instead of 1)" in warned.stdout
    assert "postgres: changed by hand: replicas (2 instead of 1)" in stack.succeeds("up", "--plan")
    assert restarted(stack.succeeds("up", "--yes")) == []

    assert {name: stack.container(name, host) for name in servers} == servers
    assert stack.sql("select count(*) from kept").strip() == "100"
    assert changed(stack) == {}


def test_every_service_can_write_to_its_tmpfs(stack: Stack) -> None:
    host = stack.swarm.manager
    for name in ("rabbitmq1", POSTGRES, "scheduler", "worker-small", "rabbitmq-proxy"):
        assert host.docker("exec", stack.container(name, host).split()[0], "stat", "-c%a", "/tmp") == "1777", name


def test_postgres_starts_with_the_shared_memory_that_runc_1_3_3_mounts(stack: Stack) -> None:
    """On a blank volume, so that the first start is covered."""
    host = stack.swarm.manager
    before = set(stack.container(POSTGRES, host).split())
    mounts = ("type=tmpfs,target=/dev/shm,tmpfs-mode=0755", "source=blank,target=/var/lib/postgresql")
    update(stack, POSTGRES, "--replicas=1", *(f"--mount-add={mount}" for mount in mounts))
    started = wait_until(lambda: set(stack.container(POSTGRES, host).split()) - before, COMES_BACK_SECONDS, "it starts")

    assert READY in log_of_start(stack, started.pop())
    stack.running_since(POSTGRES, host)
    assert stack.sql("show dynamic_shared_memory_type").strip() == "sysv"
    assert changed(stack) == {POSTGRES: ["mount /dev/shm", "mount /var/lib/postgresql"]}
    host.docker("service", "rollback", "--detach", f"{NAME}_{POSTGRES}")
    assert changed(stack) == {}


def test_up_puts_services_back_and_members_in_turn(stack: Stack) -> None:
    host = stack.swarm.manager
    host.docker("tag", "rmqcluster:latest", "other:1")
    update(stack, "worker-small", "--image=other:1", "--env-add=TOKEN=canary", "--limit-memory=300M")
    update(stack, "worker-medium", "--force")
    update(stack, "rabbitmq-proxy", "--force")
    host.docker("service", "scale", "--detach", f"{NAME}_rabbitmq2=2")
    old = stack.container("rabbitmq3", host)
    update(stack, "rabbitmq3", "--env-add=DEBUG=1")
    stack.await_new_container("rabbitmq3", host, old, COMES_BACK_SECONDS)
    stack.await_whole()

    plan = stack.succeeds("up", "--plan")
    assert UP_TO_DATE not in plan
    assert "canary" not in plan
    assert "drain, restart and catch up rabbitmq2" in plan
    assert changed(stack).keys() == {"rabbitmq2", "rabbitmq3", "worker-small"}
    assert sorted(restarted(stack.succeeds("up", "--yes"))) == ["rabbitmq2", "rabbitmq3"]

    assert changed(stack) == {}
    assert UP_TO_DATE in stack.succeeds("up", "--plan")
