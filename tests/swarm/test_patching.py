"""The commands of docs/hosts.md that patch each of three hosts, under a load that counts and with tasks that run."""

import re
import shlex
import shutil
import time
from contextlib import closing
from pathlib import Path
from threading import Timer

import pytest

from tests.support.common import wait_until
from tests.support.drivers.on_swarm_hosts import SwarmHostsDriver
from tests.support.drivers.traffic import Traffic, goes_on
from tests.support.drivers.validator import validated
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT
from tests.support.swarm.stack import BROKERS, MAKE_SECONDS, POSTGRES, REDIS, SERVE_SECONDS, WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(3000), pytest.mark.alone]
SECTION = (PROJECT / "docs/hosts.md").read_text().partition("### On Swarm")[2].partition("### On plain hosts")[0]
DRAIN, AWAIT_CONTAINERS, BRING_BACK, CHECK = re.findall(r"^```\n(.*?)^```$", SECTION, re.S | re.M)
HELD_SECONDS = 30.0  # after the drain of its node: twice a lease, and twice the grace period of the other services
SLOTS = 6
TASK_SECONDS = 120.0
HELD = """#!/bin/sh
while [ ! -e "/etc/rmqcluster/tasks/$RMQCLUSTER_TASK_KEY.released" ]; do sleep 1; done
"""
DEFINITIONS = """
[held]
run = "held"
retries = 0
[held-large]
run = "held"
retries = 0
tier = "large"
"""
WORKERS_TMP = "    - {type: tmpfs, target: /tmp, tmpfs: {size: 268435456}}\n"


class Site:
    """A stack as `init` writes it and swarm.md labels it. Its workers also have a task that runs until released."""

    def __init__(self, swarm: Swarm, top: Path) -> None:
        self.stack, self._place, self._programs = Stack(swarm, top, TASKS="1"), top / "fog", top / "tasks"
        self.held: list[str] = []
        shutil.copytree(PROJECT / "image/tasks", self._programs)
        (self._programs / "held").write_text(HELD)
        for path in (self._programs, *self._programs.iterdir()):
            path.chmod(0o755)
        first, second, third = swarm.hosts
        first.docker("node", "update", "--label-add", "worker1=true", second.name)
        first.docker("node", "update", "--label-add", "worker2=true", third.name)
        self._place.mkdir()
        self.type(first, "rmqcluster init .")
        file = self._place / "compose.tasks.yml"
        assert file.read_text().count(WORKERS_TMP) == 1
        mount = f"    - {self._programs}:/etc/rmqcluster/tasks:ro\n"
        file.write_text(file.read_text().replace(WORKERS_TMP, WORKERS_TMP + mount))
        self.type(first, "rmqcluster up")
        self.type(first, "rmqcluster task definitions apply --yes -", said=DEFINITIONS)

    def run(self, host: Host, line: str, said: str = "") -> tuple[int, str]:
        words, began = shlex.split(line), time.monotonic()
        is_ours = words[0] == "rmqcluster"
        command = self.stack.command(words[1:], self._place) if is_ours else ["sh", "-c", line]
        done = host.run(*command, seconds=MAKE_SECONDS, said=said)
        output = done.stdout + done.stderr
        print(f"{host.name}$ {line}  # exit {done.returncode}, {time.monotonic() - began:.0f} s\n{output}", flush=True)
        return done.returncode, output

    def type(self, host: Host, lines: str, *, said: str = "y\n", code: int = 0) -> str:
        """What the last line printed."""
        for line in lines.splitlines():
            exit_code, output = self.run(host, line, said)
            assert exit_code == code, f"{line} exited with {exit_code}:\n{output}"
        return output

    def hold(self, operator: Host, name: str = "held") -> str:
        """Starts a task; the name of its worker."""
        key = f"held{len(self.held)}"
        self.held.append(key)
        self.type(operator, f"rmqcluster task submit {name} --key {key}")
        query = f"select name from worker, task where worker.id = task.worker and key = '{key}' and state = 'running'"
        return wait_until(lambda: self.stack.sql(query).strip(), SERVE_SECONDS, f"{key} runs")

    def release(self, keys: list[str]) -> None:
        for key in keys:
            (self._programs / f"{key}.released").touch()

    def is_released(self, key: str) -> bool:
        return (self._programs / f"{key}.released").exists()


def test_every_host_is_patched_in_turn(three: Swarm, tmp_path: Path) -> None:
    site = Site(three, tmp_path)
    stack, (first, second, third) = site.stack, three.hosts
    identity = stack.status()["cluster_id"]
    assert site.hold(first, "held-large") == f"worker-large.{third.name}"  # it runs through the first two reboots
    with (
        closing(SwarmHostsDriver(stack)) as driver,
        validated(driver, Traffic(driver.servers())) as allowance,
        stack.submitting(every_seconds=6) as keys,
    ):
        allowance.restarted.update(driver.nodes())
        site.hold(third)
        _patch(site, first, third, site.held[1:], allowance.ledger)

        assert any(site.hold(third) == f"worker-small.{second.name}" for _ in range(SLOTS - 1))
        _patch(site, second, third, site.held[2:], allowance.ledger)

        _patch(site, third, first, site.held[:1], allowance.ledger)
    print(f"{len(keys)} short and {len(site.held)} long tasks")

    assert len(keys) >= 10
    _assert_succeeded_once(stack, [*keys, *site.held])
    assert stack.status()["cluster_id"] == identity
    assert "the running stack is up to date" in site.type(second, "rmqcluster up")


def _patch(site: Site, host: Host, operator: Host, held: list[str], ledger) -> None:
    """`held` end while their worker drains or, on the host without workers, while PostgreSQL is down."""
    stack, number = site.stack, site.stack.swarm.hosts.index(host) + 1
    has_postgres, redis_host = stack.host_of(POSTGRES) is host, stack.host_of(REDIS)
    began = time.monotonic()
    ledger.reset_pauses()

    def for_host(lines: str) -> str:
        return lines.replace("HOST2", host.name).replace("drain 2", f"drain {number}")

    site.type(operator, for_host(DRAIN))
    release = Timer(HELD_SECONDS, site.release, [held])
    release.start()
    try:
        site.type(host, AWAIT_CONTAINERS)
    finally:
        release.cancel()
    assert has_postgres or all(map(site.is_released, held)), "the wait ended while a task ran"
    site.release(held)
    assert host.docker("ps", "--format", "{{.Names}}") == ""
    assert "Type this on another manager" in site.type(host, "rmqcluster status", code=69)

    host.stop()
    goes_on(ledger)
    host.start()
    wait_until(lambda: _is_back(operator, host), TASK_SECONDS, f"{host.name} is ready and reachable")

    site.type(operator, for_host(BRING_BACK))
    wait_until(lambda: _is_healthy(site, operator), WHOLE_SECONDS, "the whole stack is healthy")
    assert stack.host_of(BROKERS[number - 1]) is host
    assert stack.host_of(REDIS) is not host
    assert not stack.container("scheduler", host)
    goes_on(ledger)
    print(
        f"{host.name}: {time.monotonic() - began:.0f} s, longest pause {ledger.longest_pause_seconds():.1f} s; "
        f"Redis was on {redis_host.name}, and is on {stack.host_of(REDIS).name}"
    )


def _is_healthy(site: Site, operator: Host) -> bool:
    code, health = site.run(operator, CHECK.strip())
    if code:
        site.run(operator, "rmqcluster status")  # only it says why
    running = re.findall(r"^(?:scheduler|worker-\w+): (\d) of \1 running$", health, re.M)
    return code == 0 and running == ["2", "1", "1", "1"]


def _is_back(operator: Host, host: Host) -> bool:
    listed = operator.run("docker", "node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}").stdout
    return bool(re.search(rf"^{host.name} Ready (Reachable|Leader)$", listed, re.M))


def _assert_succeeded_once(stack: Stack, keys: list[str]) -> None:
    """The long tasks have no retry, and would have failed if they had been interrupted."""
    unfinished = "select key from task where finished_at is null"
    wait_until(lambda: not stack.sql(unfinished), TASK_SECONDS, "every task has ended")
    rows = stack.sql(
        "select key, state, (select count(*) from history where task = task.id and after = 'succeeded') from task"
    )
    outcomes = {key: (state, count) for key, state, count in (row.split("|") for row in rows.splitlines())}
    retried = "select key, after, reason from task join history on history.task = task.id where task.attempt > 1"
    print(f"tasks with several tries:\n{stack.sql(retried)}")
    errors = stack.sql("select key, error from task where state <> 'succeeded'")
    assert len(outcomes) == len(rows.splitlines())
    assert {key: outcomes.get(key) for key in keys} == dict.fromkeys(keys, ("succeeded", "1")), errors
