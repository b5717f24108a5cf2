"""The stack on three managers, as an operator has it: from any of them deployed, looked at, changed and taken away."""

import re

import pytest

from rmqcluster.deploy.swarm.facts import ONE_SHOT_LABEL, STACK_LABEL
from rmqcluster.errors import ExitCode
from tests.support.common import wait_until
from tests.support.swarm.hosts import Host
from tests.support.swarm.stack import BROKERS, NAME, POSTGRES, REDIS, SERVICES, Stack, member, restarted
from tests.support.swarm.swarms import Swarm

MEMBER_SECONDS = 120.0

pytestmark = [pytest.mark.timeout(900), pytest.mark.alone]


@pytest.fixture(scope="module")
def undeployed(three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    return Stack(three, tmp_path_factory.mktemp("stack"))


@pytest.fixture(scope="module")
def stack(undeployed: Stack) -> Stack:
    """Deployed once, from another manager than the first; each test leaves it whole."""
    said = undeployed.make("up", host=undeployed.swarm.hosts[1])
    assert "HEALTHY" in said, said
    return undeployed


def test_up_says_which_label_is_missing(undeployed: Stack) -> None:
    """Without a label on any host, `make up` names it and the command for the host that has none; that fixes it."""
    one, two, _ = undeployed.swarm.hosts
    one.docker("node", "update", "--label-rm", "manager-rep1", two.name)

    said = undeployed.fails("up", host=one)
    typed = re.search(r"no node with node.labels.manager-rep1 == true. Type:  (docker .*)", said)
    assert typed is not None, said
    assert typed[1].endswith(two.name)
    assert two.run(*typed[1].split()).returncode == 0
    assert two.docker("node", "inspect", "--format", '{{index .Spec.Labels "manager-rep1"}}', two.name) == "true"


def test_each_broker_runs_where_its_label_is(stack: Stack) -> None:
    """One broker on each host, and every manager shows the same cluster."""
    assert [stack.host_of(name) for name in BROKERS] == list(stack.swarm.hosts)
    for host in stack.swarm.hosts:
        health = stack.make("health", host=host).splitlines()
        assert {f"{name}: healthy" for name in SERVICES} <= set(health), health
        status = stack.make("status", host=host)
        assert "HEALTHY  3 of 3 members serve" in status
        assert re.search(rf"^redis +running on {_host_of(stack, REDIS).name} ", status, re.M)


def test_what_runs_elsewhere_is_reached_from_every_manager(stack: Stack) -> None:
    """Redis and PostgreSQL on another host: shown, and a shell in each, through a container that is gone afterwards."""
    for name, shown, shell in (
        (REDIS, "maxmemory_policy: noeviction", ("PING\n", "PONG")),
        (POSTGRES, "schedulerdb", ("select current_database();\n", "schedulerdb")),
    ):
        away = next(host for host in stack.swarm.hosts if not stack.container(name, host))
        assert shown in stack.make(name, host=away)
        assert shell[1] in stack.make(f"{name}-cli", host=away, said=shell[0])
        assert _one_shots(stack) == "", name


def test_up_restarts_one_host_after_the_other(stack: Stack) -> None:
    """X3: a changed line goes from host to host, each when the last has caught up, and no message is lost."""
    first, second, last = stack.swarm.hosts
    before = {name: stack.container(name, _host_of(stack, name)) for name in BROKERS}
    stack.set(RMQCLUSTER_SETTLE_SECONDS="5")
    with stack.under_load(first, restarts=BROKERS):
        said = stack.make("up", host=last)
    after = {name: stack.container(name, _host_of(stack, name)) for name in BROKERS}

    assert sorted(restarted(said)) == list(BROKERS)
    assert all(before[name] != after[name] for name in BROKERS)
    assert "the running stack is up to date" in stack.make("up", host=second)


def test_the_failover_test_passes_from_another_host(stack: Stack) -> None:
    """`make test-failover TARGET=swarm` on a manager that does not run the master, which it kills on its host."""
    master = stack.status()["master"].partition("@")[2]
    away = next(host for host in stack.swarm.hosts if not stack.container(master, host))

    said = stack.make("test-failover", TARGET="swarm", host=away)

    assert "passed" in said.splitlines()
    assert re.search(rf"killed +rabbit@{master} ", said)
    print(said)


def test_a_person_may_replace_the_disk_of_a_member_on_another_host(stack: Stack) -> None:
    """`rmqcluster replace` of a held member: its old self is forgotten, it joins again, and no message is lost."""
    home, other = stack.swarm.hosts[1], stack.swarm.hosts[2]
    with stack.under_load(restarts=["rabbitmq2"]):
        stack.move("rabbitmq2", "manager-rep1", home, other)
        wait_until(lambda: member(stack.status(), "rabbitmq2").get("held"), MEMBER_SECONDS, "rabbitmq2 is held")
        wait_until(lambda: _is_replaced(stack, "rabbitmq2"), MEMBER_SECONDS, "nobody else is busy")
        stack.await_whole()
    assert _host_of(stack, "rabbitmq2") is other


def test_clean_says_which_host_it_did_not_reach(stack: Stack) -> None:
    """With a host down, `make clean` removes the data of the others and says what is left; later it finishes."""
    one, two, last = stack.swarm.hosts
    last.lose()
    stack.swarm.await_states("Down", last)
    said = stack.fails("clean", STACK=NAME, host=two)
    print(said)
    typed = re.search(rf"{last.name}: .*unreachable.* Type there:  (.*)", said)
    assert typed is not None, said
    assert [_volumes(host) for host in (one, two)] == ["", ""]

    last.start()
    stack.swarm.await_managers()
    wait_until(lambda: last.docker("ps", "--quiet") == "", MEMBER_SECONDS, "Swarm ends what still runs there")
    assert _volumes(last) != ""
    assert "nothing of stack fog is left" in stack.make("clean", STACK=NAME, host=one)
    assert [_volumes(host) for host in stack.swarm.hosts] == ["", "", ""]
    for kind in ("service", "secret", "config"):
        assert one.docker(kind, "ls", "--filter", f"label={STACK_LABEL}={NAME}", "--quiet") == "", kind


def _host_of(stack: Stack, name: str) -> Host:
    host = stack.host_of(name)
    assert host is not None, f"{name} runs nowhere"
    return host


def _is_replaced(stack: Stack, name: str) -> bool:
    """No while something else is done: whoever types it is told to try again."""
    done = stack.run_swarm("replace", name, "--yes")
    print(done.stdout, done.stderr)
    assert done.returncode in (0, ExitCode.TRY_AGAIN), done.stderr
    return done.returncode == 0


def _one_shots(stack: Stack) -> str:
    return stack.swarm.manager.docker("service", "ls", "--filter", f"label={ONE_SHOT_LABEL}", "--quiet")


def _volumes(host: Host) -> str:
    return host.docker("volume", "ls", "--filter", f"label={STACK_LABEL}={NAME}", "--quiet")
