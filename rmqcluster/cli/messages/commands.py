"""`messages peek | move | export | import`. Their files are those of this host, on every kind of cluster."""

import base64
import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from itertools import count
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.text import printable
from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.session import echo_json, echo_result, json_option, target_options, warn
from rmqcluster.cli.terminal import ended_in_order
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed, ExitCode
from rmqcluster.operate.messages import files
from rmqcluster.operate.messages.files import Ask
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.targets.base import ClusterTarget

PEEKED, SHOWN_CHARACTERS = 10, 2000
PROGRESS_SECONDS = 5.0
QUEUE = click.argument("queue", shell_complete=queue_names)
FILE = click.argument("file", type=click.Path(path_type=Path))
VHOST = click.option(
    "--vhost", shell_complete=vhost_names, help="Needed if several virtual hosts have a queue of this name."
)
LIMIT = click.option("--limit", type=click.IntRange(1), help="Only the first so many messages.")
FORCE = click.option(
    "--force", is_flag=True, help="Go on although a TTL, or a delivery or length limit, may drop messages."
)
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


def peek(ask: Ask, as_json: bool, **options: Any) -> int:
    """Show the first messages of QUEUE. They stay there, in their order."""
    numbers = count(1)

    def show(message: dict[str, Any]) -> None:
        echo_json(message, indent=None) if as_json else click.echo(message_text(next(numbers), message))

    result = files.peek(ask, MessageRequest("export", **options), show, _note)
    if not result["messages"]:
        warn(f"no message waits in {printable(result['queue'])}")
    return int(ExitCode.OK)


def move(ask: Ask, as_json: bool, **options: Any) -> int:
    """Move the messages of QUEUE to the end of TARGET.

    With --back, each dead letter goes to the queue that it died in; with a TARGET too, only those that died there.
    It may be interrupted and run again.
    """
    request = MessageRequest("move", **options)
    if request.target is None and not request.back:
        raise click.UsageError("give a TARGET, or --back")
    if request.back and request.target_vhost is not None:
        raise click.UsageError("dead letters go back within their virtual host; leave out --to-vhost")
    with _progress(ends_batches=True) as report:
        result = ask(request, files.LocalOperator(report, say=_note))
    targets = [f"{number:,} to {printable(name)}" for name, number in sorted(result["targets"].items())]
    text = f"moved {_counted(result)} of {printable(result['queue'])}"
    text += f": {listed(tuple(targets), 20)}" if targets else ""
    text += f"; {result['left']:,} left" if result["left"] else ""
    echo_result(as_json, result, text)
    if result["kept"] and request.target is None:
        warn(f"{result['kept']:,} stayed: they are no dead letters, or their queue is gone or would drop them")
        return int(ExitCode.DEGRADED)
    return int(ExitCode.OK)


def export(ask: Ask, as_json: bool, file: Path, **options: Any) -> int:
    """Copy the messages of QUEUE to a new FILE, as JSON Lines."""
    with _progress(ends_batches=False) as report:
        result = files.export(ask, MessageRequest("export", **options), file, report, _note)
    verb = "moved" if options["remove"] else "copied"
    return echo_result(as_json, result, f"{verb} {_counted(result)} of {printable(result['queue'])} to {file}")


def import_(ask: Ask, as_json: bool, file: Path, **options: Any) -> int:
    """Publish the messages of FILE to QUEUE, and to no other. The whole file is checked first."""
    with _progress(ends_batches=True) as report:
        result = files.import_file(ask, MessageRequest("import", **options), file, report, _note)
    return echo_result(as_json, result, f"published {_counted(result)} to {printable(result['queue'])}")


def _note(text: str) -> None:
    warn(f"note: {text}")


@contextmanager
def _progress(*, ends_batches: bool) -> Iterator[Callable[[int], None]]:
    """With `ends_batches`, the first Ctrl-C or SIGTERM lets the batch end, so that no message is duplicated."""
    said_at, is_stopping = time.monotonic(), False
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def restore() -> None:
        for number, handler in before.items():
            signal.signal(number, handler)

    def stop_soon(*_: object) -> None:
        nonlocal is_stopping
        is_stopping = True
        restore()

    def report(messages: int) -> None:
        nonlocal said_at
        if is_stopping:
            raise CommandFailed(f"interrupted after {messages:,} messages. None is lost")
        for number, handler in before.items():  # until the first batch has ended, there is little to wait for
            if ends_batches and callable(handler):
                signal.signal(number, stop_soon)
        if time.monotonic() - said_at >= PROGRESS_SECONDS:
            said_at = time.monotonic()
            warn(f"{messages:,} messages so far")

    try:
        yield report
    finally:
        restore()


def message_text(number: int, message: dict[str, Any]) -> str:
    properties = dict(message["properties"])
    headers, body = properties.pop("headers", []), _raw(message["body"])
    lines = [f"message {number}: {len(body):,} bytes"]
    lines += [f"  {name}: {_shown(message[name])}" for name in ("exchange", "routing_key")]
    lines += [f"  {name}: {_shown(value)}" for name, value in properties.items()]
    lines += [f"  header {_shown(name)} ({kind}): {_shown(_plain(kind, value))}" for name, kind, value in headers]
    return "\n".join([*lines, f"  body: {_shown(body)}"])


def _plain(kind: str, value: Any) -> Any:
    """Without the types of what is nested."""
    if kind == "table":
        return {_shown(name): _plain(*rest) for name, *rest in value}
    return [_plain(*row) for row in value] if kind == "array" else value


def _raw(text: Any) -> bytes:
    return text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])


def _shown(value: object) -> str:
    if isinstance(value, bytes):
        value = value[: 4 * SHOWN_CHARACTERS + 1].decode(errors="backslashreplace")
    return printable(value if isinstance(value, str) and value else json.dumps(value), SHOWN_CHARACTERS)


def _counted(result: dict[str, Any]) -> str:
    return f"{result['messages']:,} message{'' if result['messages'] == 1 else 's'}"


PARAMETERS: dict[Callable[..., int], tuple[Decorator, ...]] = {
    peek: (QUEUE, VHOST, click.option("--limit", type=click.IntRange(1), default=PEEKED, show_default=True)),
    move: (
        *(QUEUE, click.argument("target", required=False, shell_complete=queue_names), VHOST),
        click.option(
            "--to-vhost",
            "target_vhost",
            shell_complete=vhost_names,
            help="The virtual host of TARGET, if it is another.",
        ),
        click.option("--back", is_flag=True, help="Send dead letters back."),
        click.option(
            "--return-exchange", is_flag=True, help="Give them an exchange that leads to TARGET, for retries."
        ),
        *(LIMIT, FORCE),
    ),
    export: (
        *(QUEUE, FILE, VHOST, LIMIT),
        click.option("--remove", is_flag=True, help="Take them out of the queue once they are on the disk."),
        FORCE,
    ),
    import_: (
        *(QUEUE, FILE, VHOST),
        click.option("--skip", type=click.IntRange(0), default=0, help="Leave out the first so many messages."),
        FORCE,
    ),
}


def _command(function: Callable[..., int], parameters: tuple[Decorator, ...]) -> click.Command:
    @wraps(function)
    def run(target: ClusterTarget, /, **given: Any) -> int:  # `move` has an argument named target
        with ended_in_order():
            return function(target.ask, **given)

    decorated: Callable[..., Any] = json_option(target_options()(run))
    for parameter in reversed(parameters):
        decorated = parameter(decorated)
    return click.command(function.__name__.rstrip("_"))(decorated)


messages = click.Group(
    "messages",
    [_command(function, parameters) for function, parameters in PARAMETERS.items()],
    help="Look at, move, export and import the messages of a queue.",
)
