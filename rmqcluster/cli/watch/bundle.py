"""`bundle`: an archive with what helps others to find a fault. It holds only what is collected here, and no secret."""

import io
import sys
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster import __version__
from rmqcluster.base.process import programs
from rmqcluster.cli.session import Session, command_options, echo_json, warn
from rmqcluster.cli.terminal import ended_in_order
from rmqcluster.errors import RmqclusterError, WrongArgument

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

PARTS: Mapping[str, tuple[str, ...]] = {
    "status.txt": ("status",),
    "status.json": ("status", "--json"),
    "queues.txt": ("queues",),
    "history.txt": ("history", "--count", "1000"),
    "explain.txt": ("explain",),
    "doctor.txt": ("doctor",),
}
PART_SECONDS = 60.0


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
    yield "settings.txt", _settings(session)
    for part, arguments in PARTS.items():
        yield part, _said(arguments, session.demo)


def _parts_of_stack(target: "StackTarget") -> Iterator[tuple[str, str]]:
    """Those that a member collects, and Swarm's view, which is of most use when no member answers."""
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
    with tarfile.open(fileobj=io.BytesIO(content), mode="r:gz") as archive:
        files = {Path(entry.name).name: archive.extractfile(entry) for entry in archive if entry.isfile()}
        return [(name, file.read().decode("utf-8", "replace")) for name, file in files.items() if file]


def _write(file: str | None, parts: Iterator[tuple[str, str]], as_json: bool) -> int:
    """Nothing is collected before the file is open."""
    name = file or f"rmqcluster-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.tar.gz"
    with ExitStack() as ends:
        try:
            found = (
                tarfile.open(fileobj=sys.stdout.buffer, mode="w|gz")  # noqa: SIM115
                if name == "-"
                else tarfile.open(name, "x:gz")  # noqa: SIM115
            )
        except OSError as error:
            raise WrongArgument(f"{name} cannot be written: {error.strerror}") from None
        archive = ends.enter_context(found)
        for part, text in parts:
            _add(archive, part, text)
    if name != "-":
        echo_json({"file": str(Path(name).absolute())}) if as_json else click.echo(name)
    return 0


def _add(archive: tarfile.TarFile, name: str, text: str) -> None:
    data, entry = text.encode("utf-8", "replace"), tarfile.TarInfo(f"rmqcluster/{name}")
    entry.size, entry.mtime = len(data), int(datetime.now(UTC).timestamp())
    archive.addfile(entry, io.BytesIO(data))


def _settings(session: Session) -> str:
    """What `/config` of a supervisor shows, and which of RabbitMQ's own variables are passed on."""
    try:
        settings = session.settings
    except RmqclusterError as error:
        return f"{error}\n"
    lines = [f"{name}={'' if value is None else value}" for name, value in settings.effective]
    passed_on = ", ".join(name for name, _ in settings.variables) or "none"  # anything may be in their values
    return "\n".join(
        [f"rmqcluster {__version__}, Python {sys.version}", settings.node, *lines, f"passed on: {passed_on}", ""]
    )


def _said(arguments: tuple[str, ...], is_demo: bool) -> str:
    """What a command prints, in a process of its own: one that hangs keeps nothing from the archive."""
    argv = [sys.executable, "-m", "rmqcluster", *(["--demo"] if is_demo else []), *arguments]
    done = programs.run(argv, PART_SECONDS)
    if done.timed_out:
        return f"no answer within {PART_SECONDS:g} s\n"
    text = done.out + done.err
    return text if arguments[-1] == "--json" else f"{text}exit code {done.code}\n"
