"""Runs an rmqcluster command line in a container of a stack, with the operator's terminal and copies of local files.

This needs nothing from the stack's release but the command itself, so it works with every release. A *part* of a stack
is one of its services, or all members together.
"""

import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from rmqcluster.base.process.streams import Piped
from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.operator_name import OPERATOR_VARIABLE, operator_name

BROKERS = "rabbitmq"  # the name of the part that consists of all members
_CALL_VARIABLE = "STACK_CALL"  # Its value identifies the processes of one command in their container.
_WRITE_COPY = 'umask 077 && mkdir -p "${1%/*}" && cat >"$1"'
# This script finds the processes that have its argument in their environment. It sends SIGINT to the one with the
# lowest id, and waits up to 30 s until all have ended.
_INTERRUPT = """
import os, signal, sys, time
def marked():
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        try:
            with open(f"/proc/{pid}/environ", "rb") as file:
                if sys.argv[1].encode() in file.read().split(b"\\0"):
                    yield int(pid)
        except OSError:
            pass
for pid in sorted(marked())[:1]:
    os.kill(pid, signal.SIGINT)
deadline = time.monotonic() + 30
while any(marked()) and time.monotonic() < deadline:
    time.sleep(0.1)
"""


@dataclass(frozen=True, slots=True)
class SentFile:
    """An argument that names a file on this host.

    The file is copied into the container, where the argument becomes `prefix` followed by the path of the copy.
    """

    name: str
    content: bytes
    prefix: str = ""


def known_services(inside: Inside) -> Mapping[str, Service]:
    """Return the stack's services by name, or none if Swarm cannot list them.

    That happens while Swarm has no leader. The containers on this host can still be reached then.
    """
    try:
        return inside.engine.services(inside.stack)
    except EngineUnavailable:
        return {}


def services_of(inside: Inside, part: str) -> Sequence[str]:
    """Return the names of the services that make up a part of the stack.

    Raises OperationRefused if the stack runs without that part.
    """
    services = known_services(inside)
    members = [name for name in MEMBERS if name in services]
    if part == BROKERS:
        return members or MEMBERS
    if members and part not in services:
        raise OperationRefused(report.why_absent(inside.stack, part, services))
    return [part]


def run(inside: Inside, words: Sequence[str | SentFile], part: str = BROKERS, *, terminal: bool) -> int:
    """Run `rmqcluster` with the arguments `words` in a container of that part, and return its exit code."""
    return run_in(inside, inside.container(*services_of(inside, part)), words, terminal=terminal)


def run_in(
    inside: Inside,
    container: str,
    words: Sequence[str | SentFile],
    *,
    terminal: bool,
    variables: Mapping[str, str] | None = None,
) -> int:
    """Run `rmqcluster` with the arguments `words` in this container, and return its exit code."""
    call_id = uuid.uuid4().hex
    variables = {**(variables or {}), _CALL_VARIABLE: call_id, OPERATOR_VARIABLE: operator_name()}
    with _copies(inside, container, words, f"/tmp/rmqcluster-{call_id}") as arguments:  # noqa: S108 - a new name
        try:
            return inside.attach_to(container, ["rmqcluster", *arguments], terminal=terminal, variables=variables)
        except (KeyboardInterrupt, SystemExit):
            # Docker does not forward signals, so interrupt the command ourselves: it may have to clean up.
            with suppress(EngineUnavailable):
                containers.run(inside.engine, container, ["python3", "-c", _INTERRUPT, f"{_CALL_VARIABLE}={call_id}"])
            raise


@contextmanager
def _copies(
    inside: Inside, container: str, command_line: Sequence[str | SentFile], directory: str
) -> Iterator[list[str]]:
    """Copy each `SentFile` into `directory` in the container, and yield the arguments with the paths of the copies.

    The copies are removed afterwards.
    """
    engine = inside.engine
    arguments = list[str]()
    try:
        for position, argument in enumerate(command_line):
            if isinstance(argument, str):
                arguments.append(argument)
                continue
            plain_name = re.sub(r"[^\w.-]", "_", argument.name, flags=re.ASCII)[-100:].strip(".") or "file"
            path = f"{directory}/{position}/{plain_name}"
            argv = [engine.program(), "exec", "-i", container, "sh", "-c", _WRITE_COPY, "sh", path]
            Piped(f"copying {plain_name} into the stack", argv, engine.program_environment()).output(argument.content)
            arguments.append(argument.prefix + path)
        yield arguments
    finally:
        if any(isinstance(argument, SentFile) for argument in command_line):
            with suppress(EngineUnavailable):  # If this fails, the container is gone, and the copies with it.
                containers.run(engine, container, ["rm", "-rf", directory])
