"""The stack as an operator deploys it: with make on one host of a swarm, and an `.env` of its own.

stack = Stack(swarm, directory)          # rmqcluster init
stack.make("up")                         # what it printed; another exit code than 0 fails the test
stack.fails("up")                        # the other way round
with stack.under_load(restarts=BROKERS): # publishes in the meantime; `robustness.validator` judges afterwards
    ...
stack.await_whole()
"""

import json
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

from rmqcluster.client.ledger import Ledger
from rmqcluster.deploy.swarm.deploy.inside import BROKERS, POSTGRES, REDIS, postgres_tool, redis_cli
from rmqcluster.deploy.swarm.facts import MEMBERS
from rmqcluster.deploy.swarm.project.init_choices import NO_PRODUCTION
from tests.support.common import wait_until
from tests.support.drivers.on_swarm import SwarmDriver
from tests.support.drivers.traffic import Traffic
from tests.support.drivers.validator import validated
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import DEFAULT_SUITE, OLDER_SERIES, PROJECT, SERIES_BY_SUITE, tag_member
from tests.support.swarm.swarms import Swarm

NAME = "fog"
SERVICES = (*BROKERS, REDIS, POSTGRES)
MAKE_SECONDS = 1200.0  # growing to five members takes two joins and three restarts
GLIMPSE_SECONDS = 8.0
SERVE_SECONDS = 60.0
COMES_BACK_SECONDS = 120.0
WHOLE_SECONDS = 180.0


class Stack:
    """One stack in one swarm. On one host it is deployed with SINGLE_HOST=1.

    A new `.env` is as `init --no-production` writes it, but names the series that the suite's images have.
    """

    def __init__(self, swarm: Swarm, directory: Path, **variables: str) -> None:
        self.swarm = swarm
        self.directory = PROJECT  # of its files; make always takes those of the checkout
        self.env_file = directory / "stack.env"
        single = {"SINGLE_HOST": "1"} if len(swarm.hosts) == 1 else {"TASKS": "no"}
        self._variables = {"ENV_FILE": str(self.env_file), "YES": "1", **single, **variables}
        is_new = not self.env_file.exists()
        self.succeeds("init")
        if is_new:
            self.set(**NO_PRODUCTION, RABBITMQ_SERIES=SERIES_BY_SUITE[os.environ.get("SUITE") or DEFAULT_SUITE])

    # What an operator types

    def make(self, *targets: str, host: Host | None = None, said: str = "", **variables: str) -> str:
        done = self.run_make(*targets, host=host, said=said, **variables)
        assert done.returncode == 0, (
            f"make {' '.join(targets)} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        )
        return done.stdout + done.stderr

    def fails(self, *targets: str, host: Host | None = None, said: str = "", **variables: str) -> str:
        """What it printed on the way to another exit code than 0."""
        done = self.run_make(*targets, host=host, said=said, **variables)
        assert done.returncode != 0, f"make {' '.join(targets)} succeeded:\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def glimpse(self, target: str, seconds: float = GLIMPSE_SECONDS) -> str:
        """What a target that goes on forever shows until somebody types Ctrl-C."""
        done = self.run_make(target, before=("timeout", "--signal=INT", f"{seconds:g}"))
        return done.stdout + done.stderr

    def run_make(
        self, *targets: str, host: Host | None = None, said: str = "", before: Sequence[str] = (), **variables: str
    ) -> "subprocess.CompletedProcess[str]":
        command = [*before, *self._make(targets, variables)]
        return (host or self.swarm.manager).run(*command, seconds=MAKE_SECONDS, said=said)

    def killed(self, *words: str, host: Host, at: str, after: float = 0.0) -> str:
        """What a command printed until it got SIGKILL, `after` seconds after the words `at`."""
        return host.kill_at(at, *self.command([*words, "--yes"], self.directory), after=after, seconds=MAKE_SECONDS)

    def _make(self, targets: Sequence[str], variables: Mapping[str, str]) -> list[str]:
        words = [f"{name}={value}" for name, value in {**self._variables, **variables}.items() if value]
        return ["make", "--directory", str(PROJECT), "--no-print-directory", *targets, *words]

    def init(self, directory: Path, *plugins: str) -> None:
        """From here on its files are in a directory of its own, with further plugins enabled."""
        self.directory = directory
        directory.mkdir(exist_ok=True)
        self.succeeds("init", ".")
        if plugins:
            (directory / "enabled_plugins").write_text(f"[{','.join(['rabbitmq_management', *plugins])}].\n")

    def succeeds(self, *words: str, host: Host | None = None) -> str:
        """The output of `rmqcluster`; another exit code than 0 fails the test."""
        done = self.run_swarm(*words, host=host)
        print(f"$ rmqcluster {' '.join(words)}\n{done.stdout}{done.stderr}", flush=True)
        assert done.returncode == 0, f"rmqcluster {' '.join(words)} exited with {done.returncode}: {done.stderr}"
        return done.stdout

    def run_swarm(
        self, *words: str, directory: Path | None = None, host: Host | None = None
    ) -> "subprocess.CompletedProcess[str]":
        """`rmqcluster` in the directory of its files, or in another."""
        command = self.command(words, directory or self.directory)
        return (host or self.swarm.manager).run(*command, seconds=MAKE_SECONDS)

    def command(self, words: Sequence[str], directory: Path) -> list[str]:
        variables = [f"PYTHONPATH={PROJECT}", *(f"{name}={text}" for name, text in self._variables.items() if text)]
        return ["env", "--chdir", str(directory), *variables, sys.executable, "-m", "rmqcluster", *words]

    def render(self) -> str:
        """The stack file as `make up` would deploy it now."""
        done = self.run_swarm("render")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def set(self, **variables: str) -> None:
        """A line in `.env`, in place of one that is there."""
        lines = [line for line in self.env_file.read_text().splitlines() if line.partition("=")[0] not in variables]
        lines += [f"{name}={value}" for name, value in variables.items()]
        self.env_file.write_text("\n".join(lines) + "\n")

    def choose_series(self, series: str) -> None:
        """As an edit of `.env` and `rmqcluster build`; the suite's own RabbitMQ is the newest."""
        self.set(RABBITMQ_SERIES=series)
        tag_member(self.swarm.hosts, series if series in OLDER_SERIES else None)

    def secrets(self) -> dict[str, str]:
        found = dict(line.partition("=")[::2] for line in self.env_file.read_text().splitlines())
        return {name: value for name, value in found.items() if re.search(r"_(PASS|COOKIE|TOKEN)$", name) and value}

    # What it is asked

    def environment(self, host: Host | None = None) -> dict[str, str]:
        """Of an operator's shell on that host."""
        variables = {name: value for name, value in self._variables.items() if value}
        return {**os.environ, **(host or self.swarm.manager).environment(), **variables}

    def driver(self, host: Host | None = None) -> closing[SwarmDriver]:
        """For a `with` block. It reaches the members through a gate on that host."""
        return closing(SwarmDriver(lambda words: None, self.environment(host), directory=self.directory))

    @contextmanager
    def under_load(self, host: Host | None = None, *, restarts: Sequence[str]) -> Iterator[Ledger]:
        """A block that the validator judges. `restarts` are the services whose brokers may be started again."""
        with self.driver(host) as driver:
            traffic = Traffic(driver.servers())
            with validated(driver, traffic) as allowance:
                allowance.restarted.update(f"rabbit@{name}" for name in restarts)
                yield allowance.ledger
            traffic.delete()

    def await_whole(self, host: Host | None = None, seconds: float = WHOLE_SECONDS) -> None:
        wait_until(lambda: self.is_whole(host), seconds, "every member serves and all replicas have caught up")

    def is_whole(self, host: Host | None = None) -> bool:
        return self.ask("wait", "--whole", "--timeout", "0", host=host).returncode == 0

    def status(self, host: Host | None = None) -> dict[str, Any]:
        """`status --json` as a container on that host gives it; empty while none does."""
        try:
            found = json.loads(self.ask("status", "--json", host=host).stdout)
        except ValueError:
            return {}
        return found if isinstance(found, dict) else {}

    def ask(self, *arguments: str, host: Host | None = None) -> "subprocess.CompletedProcess[str]":
        """A command of rmqcluster in the first broker's container on that host."""
        chosen = host or self.swarm.manager
        for name in BROKERS:
            container = self.container(name, chosen)
            if container:
                return chosen.run("docker", "exec", container, "rmqcluster", *arguments)
        return subprocess.CompletedProcess(arguments, 1, "", f"no broker runs on {chosen.name}")

    def container(self, service: str, host: Host) -> str:
        """Id of the running container of a service on a host, or nothing."""
        label = f"label=com.docker.swarm.service.name={NAME}_{service}"
        return host.run("docker", "ps", "--quiet", "--filter", label).stdout.strip()

    def brokers(self) -> dict[str, str]:
        """Member -> the id of its running container."""
        return {name: one for name in MEMBERS for host in self.swarm.hosts if (one := self.container(name, host))}

    def host_of(self, service: str) -> Host | None:
        """Where it runs, by what the engines themselves say; None while it runs nowhere, or cannot be seen."""
        seen = [host for host in self.swarm.hosts if host.is_running() and not host.is_cut]
        return next((host for host in seen if self.container(service, host)), None)

    def await_host_of(self, service: str, not_on: Host, seconds: float = SERVE_SECONDS) -> Host:
        """Until it runs on another host."""

        def found() -> Host | None:
            host = self.host_of(service)
            return host if host is not not_on else None

        host = wait_until(found, seconds, f"{service} runs on another host than {not_on.name}")
        assert host is not None
        return host

    def redis(self, *words: str) -> str:
        """What redis-cli answers; nothing while Redis runs nowhere or does not answer."""
        host = self.host_of(REDIS)
        if host is None:
            return ""
        return host.run("docker", "exec", self.container(REDIS, host), *redis_cli(*words)).stdout.strip()

    def exec(self, service: str, *argv: str, said: str = "", **variables: str) -> "subprocess.CompletedProcess[str]":
        """A command in the container of a service, on whichever host that runs."""
        host = self.host_of(service)
        assert host is not None, f"{service} runs nowhere"
        options = [f"--env={name}={value}" for name, value in variables.items()]
        return host.run("docker", "exec", "-i", *options, self.container(service, host), *argv, said=said)

    def sql(self, query: str) -> str:
        done = self.exec(POSTGRES, *postgres_tool("psql", "-qAtc", query))
        assert done.returncode == 0, done.stderr
        return done.stdout

    @contextmanager
    def submitting(self, every_seconds: float) -> Iterator[list[str]]:
        """The keys of the tasks that were accepted, whenever a scheduler's container is there."""
        keys, stop = list[str](), threading.Event()

        def submit() -> None:
            while not stop.wait(every_seconds):
                key = f"k{len(keys)}"
                for host in self.swarm.hosts:
                    if container := self.container("scheduler", host).partition("\n")[0]:
                        words = "rmqcluster", "task", "submit", "hello", "--key", key
                        keys.extend([key] if host.run("docker", "exec", container, *words).returncode == 0 else [])
                        break

        thread = threading.Thread(target=submit)
        thread.start()
        try:
            yield keys
        finally:
            stop.set()
            thread.join()

    def history(self, host: Host | None = None) -> list[str]:
        """The lines of the newest events, without the incidents above them."""
        return re.findall(r"^ +\| (.*)", self.ask("history", host=host).stdout, re.MULTILINE)

    def assert_rejoined(self, name: str, seen: list[str]) -> None:
        """What has happened since: it came back with its disk, and no member was reset, forgotten or joined again."""
        new = [line for line in self.history() if line not in seen]
        assert any(f"rabbit@{name}  boot" in line and "rejoins by itself" in line for line in new), new
        bad = [line for line in new if re.search(r"\b(reset|joining|forget|forgotten|replace|founding)\b", line)]
        assert not bad, bad

    def running_since(self, service: str, host: Host) -> float:
        """When the service's task ran, which Swarm says of it after its first healthy probe."""

        def timestamp() -> str:
            running = ["--filter", "desired-state=running", "--format", "{{.ID}}"]
            task = host.run("docker", "service", "ps", *running, f"{NAME}_{service}").stdout.strip()
            status = "{{.Status.State}} {{json .Status.Timestamp}}"
            state = host.run("docker", "inspect", "--format", status, task).stdout.split()
            return state[1].strip('"') if state[:1] == ["running"] else ""

        at = wait_until(timestamp, WHOLE_SECONDS, f"the task of {service} runs")
        return datetime.fromisoformat(f"{at[:19]}+00:00").timestamp()

    def move(self, service: str, label: str, old: Host, new: Host) -> None:
        """The label that says where it runs; then its task is elsewhere."""
        self.swarm.manager.docker("node", "update", "--label-rm", label, old.name)
        self.swarm.manager.docker("node", "update", "--label-add", f"{label}=true", new.name)
        self.await_host_of(service, old)

    def await_new_container(self, service: str, host: Host, old: str, seconds: float = SERVE_SECONDS) -> str:
        return wait_until(
            lambda: new if (new := self.container(service, host)) and new != old else "",
            seconds,
            f"{service} has a new container on {host.name}",
        )


def member(status: Mapping[str, Any], name: str) -> dict[str, Any]:
    """The row of `rabbitmq2` in a status; empty when it has none."""
    rows = [row for row in status.get("members", ()) if row["node"] == f"rabbit@{name}"]
    return dict(rows[0]) if rows else {}


def restarted(said: str) -> list[str]:
    """The members that a rollout says it has restarted, in order."""
    return re.findall(r"^  (rabbitmq\d): restarted$", said, re.M)
