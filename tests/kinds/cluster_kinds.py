"""The smallest cluster of each kind, and an operator who types commands for it in a directory of their own."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.deploy.swarm.project.init_choices import NO_PRODUCTION
from tests.support.clusters import hosts_rig
from tests.support.clusters.network import why_impossible
from tests.support.clusters.typed_demo import typed_demo
from tests.support.swarm import images
from tests.support.swarm.hosts import Host
from tests.support.swarm.stack import MAKE_SECONDS
from tests.support.swarm.swarms import Swarm

PROGRAM = (sys.executable, "-m", "rmqcluster")
Finished = subprocess.CompletedProcess[str]


@dataclass(frozen=True, slots=True)
class Operator:
    """`choice` are the options that choose the cluster. Nobody answers a question."""

    directory: Path
    choice: Sequence[str]
    execute: Callable[[Sequence[str]], Finished]

    def run(self, line: str, exit_code: int = 0) -> Finished:
        words = [*self.choice, *line.split()]
        finished = self.execute(words)
        print(f"$ rmqcluster {' '.join(words)}\n{finished.stdout}{finished.stderr}", flush=True)
        assert finished.returncode == exit_code, f"{line}:\n{finished.stdout}{finished.stderr}"
        return finished

    def json(self, line: str, exit_code: int = 0) -> Any:
        return json.loads(self.run(f"{line} --json", exit_code).stdout)

    def write_definitions(self, name: str, classic_queue: str) -> None:
        """The standard ones with one more queue."""
        definitions = json.loads((images.PROJECT / "definitions.json").read_text())
        queue = {"vhost": "/fog", "name": classic_queue, "durable": True, "arguments": {"x-queue-type": "classic"}}
        definitions["queues"].append(queue)
        (self.directory / name).write_text(json.dumps(definitions))

    def write_messages(self, name: str, bodies: Sequence[str]) -> None:
        header = {"format": "rmqcluster-messages", "version": 1, "vhost": "/fog", "queue": "elsewhere"}
        lines = [header, *({"body": body} for body in bodies)]
        (self.directory / name).write_text("".join(f"{json.dumps(line)}\n" for line in lines))

    def read_messages(self, name: str) -> list[str]:
        _header, *lines = (self.directory / name).read_text().splitlines()
        return [json.loads(line)["body"] for line in lines]


@contextmanager
def demo(top: Path) -> Iterator[Operator]:
    with typed_demo(1) as running:

        def execute(words: Sequence[str]) -> Finished:
            options = {"cwd": top, "env": running.environment, "timeout": MAKE_SECONDS}
            return subprocess.run([*PROGRAM, *words], input="", capture_output=True, text=True, check=False, **options)

        yield Operator(top, ["--demo"], execute)


@contextmanager
def swarm(top: Path) -> Iterator[Operator]:
    with one_manager() as manager:
        yield deploy(manager, top, images.PROJECT)


@contextmanager
def one_manager() -> Iterator[Host]:
    if reason := why_impossible():
        pytest.skip(reason)
    with Swarm(1, images.build(os.environ.get("SUITE") or images.DEFAULT_SUITE)) as running:
        try:
            yield running.manager
        except BaseException:
            print(running.describe())
            raise


def deploy(manager: Host, top: Path, code: Path, typed: Path = images.PROJECT) -> Operator:
    """With the rmqcluster in `code`. The operator has that in `typed`, and is elsewhere."""
    stack, directory = top / "stack", top / "operator"
    stack.mkdir()
    directory.mkdir()
    deployer = Operator(stack, [], partial(_on_manager, manager, code, stack))
    deployer.run("init .")
    environment.set_values(stack / ".env", {"SINGLE_HOST": "1", "TASKS": "no", "RMQCLUSTER_SIZE": "1", **NO_PRODUCTION})
    deployer.run("up")
    return Operator(directory, ["--stack", "../stack"], partial(_on_manager, manager, typed, directory))


def _on_manager(manager: Host, code: Path, directory: Path, words: Sequence[str]) -> Finished:
    command = ["env", "--chdir", str(directory), f"PYTHONPATH={code}", *PROGRAM, *words]
    return manager.run(*command, seconds=MAKE_SECONDS)


@contextmanager
def hosts(top: Path) -> Iterator[Operator]:
    """Installed as docs/hosts.md says. The operator has a copy of the member's settings."""
    mask, install, configure, *_ = hosts_rig.blocks("hosts.md")
    package = f"ln -sf {find_scripts(os.environ).path('rabbitmq-server')} /usr/local/sbin/"
    definitions = f"install -D -m 644 {hosts_rig.TOP}/definitions.json /etc/rabbitmq/definitions.json"
    assert configure.count("\nEND\n") == 1
    configure = configure.replace("\nEND\n", "\nRMQCLUSTER_SIZE=1\nEND\n")
    with (
        hosts_rig.top_directory() as files,
        hosts_rig.network_with_redis(["mq1"], files) as network,
        hosts_rig.fresh_hosts(["mq1"], network, files) as [host],
    ):
        hosts_rig.install_rmqcluster(host, install, files)
        host.type("\n".join([mask, package, definitions, configure]))
        shutil.copy(host.directory / "etc/rmqcluster/.env", top)
        yield Operator(top, [], lambda words: host.run(["rmqcluster", *words], top))


KINDS = {"swarm": swarm, "demo": demo, "hosts": hosts}
