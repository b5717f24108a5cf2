"""The `bundle` command, which writes an archive that helps others to find a fault.

The archive holds only the texts that are collected here, and no secret. A *part* is one of its files, as a name and a
text.
"""

import io
import sys
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster import __version__
from rmqcluster.base.parallel import in_parallel
from rmqcluster.base.process import programs
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json, ended_in_order, warn
from rmqcluster.errors import RmqclusterError, WrongArgument

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

# The files of the archive, each with the arguments of the command whose output it holds.
PARTS: Mapping[str, tuple[str, ...]] = {
    "status.txt": ("status",),
    "status.json": ("status", "--json"),
    "queues.txt": ("queues",),
    "history.txt": ("history", "--since", "1971-01-02"),
    "explain.txt": ("explain",),
    "doctor.txt": ("doctor",),
}
PART_SECONDS = 60.0
PARTS_AT_ONCE = 3  # Each is a process, which may take its memory from a member's container.


def _bundle_of_stack(target: "StackTarget", file: str | None, as_json: bool) -> int:
    with ended_in_order():
        return _write(file, _parts_of_stack(target), as_json)


@click.command()
@click.argument("file", required=False)
@command_options(on_stack=_bundle_of_stack)
def bundle(session: Session, file: str | None, as_json: bool) -> int:
    """Write FILE (- for standard output), a .tar.gz with status, queues, history, rules, findings and settings.

    No password, cookie or message is in it. Names of hosts, accounts and queues are, and so are the address and
    the connection name of each client that a warning names.
    """
    return _write(file, _parts(session), as_json)


def _parts(session: Session) -> Iterator[tuple[str, str]]:
    """Yield the parts for the demo or for plain hosts, which is also what a stack's member collects."""
    yield "settings.txt", _settings(session)
    outputs = in_parallel(partial(_command_output, is_demo=session.demo), PARTS.values(), PARTS_AT_ONCE)
    yield from zip(PARTS, outputs, strict=True)


def _parts_of_stack(target: "StackTarget") -> Iterator[tuple[str, str]]:
    """Yield Swarm's view of the services, and then the parts that a member collects.

    Swarm's view is most useful when no member answers, so that case only causes a warning.
    """
    from rmqcluster.cli.watch import stack_status
    from rmqcluster.deploy.swarm.facts import EngineUnavailable

    yield "services.txt", stack_status.services(target) + "\n"
    try:
        answer = target.inside.member("rmqcluster", "bundle", "-", seconds=PART_SECONDS * (len(PARTS) + 1))
        if answer.code:
            raise EngineUnavailable(f"`bundle` ended with exit code {answer.code}: {answer.err.strip()}")
        yield from _unpacked(answer.stdout)
    except (EngineUnavailable, tarfile.TarError, EOFError) as error:
        warn(f"warning: the archive has only Swarm's view, as no member delivered its part: {error}")
        yield "status.txt", f"no member of {target.name} could be read: {error}\n"


def _unpacked(content: bytes) -> list[tuple[str, str]]:
    """Return the name and text of each file in a .tar.gz."""
    with tarfile.open(fileobj=io.BytesIO(content), mode="r:gz") as archive:
        files = {Path(entry.name).name: archive.extractfile(entry) for entry in archive if entry.isfile()}
        return [(name, file.read().decode("utf-8", "replace")) for name, file in files.items() if file]


def _write(file: str | None, parts: Iterator[tuple[str, str]], as_json: bool) -> int:
    """Write the parts to a new archive, print its name unless it is standard output, and return the exit code.

    `parts` is lazy, so nothing is collected unless the file could be opened.
    """
    name = file or f"rmqcluster-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.tar.gz"
    with ExitStack() as exit_stack:
        try:
            tar_file = (
                tarfile.open(fileobj=sys.stdout.buffer, mode="w|gz")  # noqa: SIM115
                if name == "-"
                else tarfile.open(name, "x:gz")  # noqa: SIM115
            )
        except OSError as error:
            raise WrongArgument(f"{name} cannot be written: {error.strerror}") from None
        archive = exit_stack.enter_context(tar_file)
        for part, text in parts:
            _add(archive, part, text)
    if name != "-":
        echo_json({"file": str(Path(name).absolute())}) if as_json else click.echo(name)
    return 0


def _add(archive: tarfile.TarFile, name: str, text: str) -> None:
    data = text.encode("utf-8", "replace")
    entry = tarfile.TarInfo(f"rmqcluster/{name}")
    entry.size = len(data)
    entry.mtime = int(datetime.now(UTC).timestamp())
    archive.addfile(entry, io.BytesIO(data))


def _settings(session: Session) -> str:
    """Return the settings as a supervisor's `/config` shows them, and which of RabbitMQ's variables are passed on."""
    try:
        settings = session.settings
    except RmqclusterError as error:
        return f"{error}\n"
    lines = [f"{name}={'' if value is None else value}" for name, value in settings.effective]
    # Only their names are listed, because their values may contain secrets.
    passed_on = ", ".join(name for name, _ in settings.variables) or "none"
    return "\n".join(
        [f"rmqcluster {__version__}, Python {sys.version}", settings.node, *lines, f"passed on: {passed_on}", ""]
    )


def _command_output(arguments: tuple[str, ...], is_demo: bool) -> str:
    """Run a command of rmqcluster, and return what it prints, followed by its exit code unless it prints JSON.

    It runs in its own process with a timeout, so that a command that hangs does not hold up the rest of the archive.
    """
    argv = [sys.executable, "-m", "rmqcluster", *(["--demo"] if is_demo else []), *arguments]
    result = programs.run(argv, PART_SECONDS)
    if result.timed_out:
        return f"no answer within {PART_SECONDS:g} s\n"
    text = result.out + result.err
    return text if arguments[-1] == "--json" else f"{text}exit code {result.code}\n"
