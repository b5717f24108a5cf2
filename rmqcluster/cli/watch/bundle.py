"""`bundle`: an archive with what helps others to find a fault. It holds only what is collected here, and no secret."""

import io
import sys
import tarfile
from collections.abc import Mapping
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import click

from rmqcluster import __version__
from rmqcluster.cli.session import Session, command_options, echo_json
from rmqcluster.errors import RmqclusterError, WrongArgument
from rmqcluster.process import programs

PARTS: Mapping[str, tuple[str, ...]] = {
    "status.txt": ("status",),
    "status.json": ("status", "--json"),
    "queues.txt": ("queues",),
    "history.txt": ("history", "--count", "1000"),
    "explain.txt": ("explain",),
    "doctor.txt": ("doctor",),
}
PART_SECONDS = 60.0


@click.command()
@click.argument("file", required=False)
@command_options()
def bundle(session: Session, file: str | None, as_json: bool) -> int:
    """Write FILE (- for standard output), a .tar.gz with status, queues, history, rules, findings and settings.

    No password, cookie or message is in it. Names of hosts, accounts and queues are.
    """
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
        _add(archive, "settings.txt", _settings(session))
        for part, arguments in PARTS.items():
            _add(archive, part, _said(arguments, session.demo))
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
