"""Runs a command line of rmqcluster inside a stack, with the operator's terminal and copies of the operator's files.

It needs nothing of the stack's own release but that command, so it works with every release.
"""

import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.backup.streams import Piped

BROKERS = "rabbitmq"  # the part that all members make up
_CALL_VARIABLE = "STACK_CALL"  # marks the processes of one command in their container
_WRITE_COPY = 'umask 077 && mkdir -p "${1%/*}" && cat >"$1"'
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
    """A word of a command line that names a file of this host: `prefix` and then the path of its copy."""

    name: str
    content: bytes
    prefix: str = ""


def known_services(inside: Inside) -> Mapping[str, Service]:
    """Empty while Swarm has no leader; this host's containers can still be reached then."""
    try:
        return inside.engine.services(inside.stack)
    except EngineUnavailable:
        return {}


def services_of(inside: Inside, part: str) -> Sequence[str]:
    """The services that make up a part of the stack. Raises OperationRefused if the stack runs without it."""
    services = known_services(inside)
    members = [name for name in MEMBERS if name in services]
    if part == BROKERS:
        return members or MEMBERS
    if members and part not in services:
        raise OperationRefused(report.why_absent(inside.stack, part, services))
    return [part]


def run(inside: Inside, words: Sequence[str | SentFile], part: str = BROKERS, *, terminal: bool) -> int:
    """`rmqcluster WORDS` in a container of that part; returns its exit code."""
    return run_in(inside, inside.container(*services_of(inside, part)), words, terminal=terminal)


def run_in(inside: Inside, container: str, words: Sequence[str | SentFile], *, terminal: bool) -> int:
    call = uuid.uuid4().hex
    variables = {_CALL_VARIABLE: call}
    with _copies(inside, container, words, f"/tmp/rmqcluster-{call}") as arguments:  # noqa: S108 - a new name
        try:
            return inside.attach_to(container, ["rmqcluster", *arguments], terminal=terminal, variables=variables)
        except (KeyboardInterrupt, SystemExit):
            # Docker passes no signal on, and the command may have to clean up.
            with suppress(EngineUnavailable):
                containers.run(inside.engine, container, ["python3", "-c", _INTERRUPT, f"{_CALL_VARIABLE}={call}"])
            raise


@contextmanager
def _copies(inside: Inside, container: str, words: Sequence[str | SentFile], directory: str) -> Iterator[list[str]]:
    """The words, with the path of a copy for each file. The copies are removed afterwards."""
    engine, arguments = inside.engine, list[str]()
    try:
        for position, word in enumerate(words):
            if isinstance(word, str):
                arguments.append(word)
                continue
            plain_name = re.sub(r"[^\w.-]", "_", word.name, flags=re.ASCII)[-100:].strip(".") or "file"
            path = f"{directory}/{position}/{plain_name}"
            argv = [engine.program(), "exec", "-i", container, "sh", "-c", _WRITE_COPY, "sh", path]
            Piped(f"copying {plain_name} into the stack", argv, engine.program_environment()).output(word.content)
            arguments.append(word.prefix + path)
        yield arguments
    finally:
        if any(isinstance(word, SentFile) for word in words):
            with suppress(EngineUnavailable):  # then the container is gone, and the copies with it
                containers.run(engine, container, ["rm", "-rf", directory])
