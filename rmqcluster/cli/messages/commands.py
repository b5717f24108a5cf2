"""The commands `messages peek`, `move`, `export` and `import`.

The files that they name are on this host, for every kind of cluster. Each command is a plain function, whose first
argument `ask` sends a request to the chosen cluster. `_command` turns it into a click command, with the arguments and
options in `PARAMETERS`.
"""

import base64
import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from datetime import datetime
from functools import wraps
from itertools import count
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.amounts import quantity
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import listed, printable
from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.messages import choosing
from rmqcluster.cli.runner import recorded
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import ECHO_SECONDS, echo_json, echo_result, ended_in_order, warn
from rmqcluster.errors import CommandFailed, ExitCode
from rmqcluster.operate.messages import files
from rmqcluster.operate.messages.files import Ask
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.targets.base import ClusterTarget

PEEKED = 10  # how many messages `peek` shows by default
SHOWN_CHARACTERS = 2000  # the most that `peek` shows of a body or another value
PROGRESS_SECONDS = 5.0
QUEUE = click.argument("queue", shell_complete=queue_names)
FILE = click.argument("file", type=click.Path(path_type=Path))
VHOST = click.option(
    "--vhost",
    shell_complete=vhost_names,
    help="Use the queue in this virtual host. This is needed if several have a queue of that name.",
)
LIMIT = click.option("--limit", type=click.IntRange(1), help="Stop after this many messages.")
FORCE = click.option(
    "--force", is_flag=True, help="Go on although a TTL, or a delivery or length limit, may drop messages."
)
Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


def peek(ask: Ask, as_json: bool, **options: Any) -> int:
    """Show the first messages of QUEUE. They stay there, in their order.

    With --consumed, or with what a message must have, it looks in the replay log.
    """
    numbers = count(1)

    def show(message: dict[str, Any]) -> None:
        echo_json(message, indent=None) if as_json else click.echo(message_text(next(numbers), message))

    request = choosing.export_request(options, _note)
    result = files.peek(ask, request, show, _note)
    if not result["messages"]:
        where = (
            "no message waits in" if isinstance(request, MessageRequest) else "the replay log has no such message of"
        )
        warn(f"{where} {printable(result['queue'])}")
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
    with recorded(), _progress(ends_batches=True) as report:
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
    with recorded() if options["remove"] else nullcontext(), _progress(ends_batches=False) as report:
        result = files.export(ask, choosing.export_request(options, _note), file, report, _note)
    verb = "moved" if options["remove"] else "copied"
    return echo_result(as_json, result, f"{verb} {_counted(result)} of {printable(result['queue'])} to {file}")


def import_(ask: Ask, as_json: bool, file: Path, **options: Any) -> int:
    """Publish the messages of FILE to QUEUE, and to no other. The whole file is checked first."""
    with recorded(), _progress(ends_batches=True) as report:
        result = files.import_file(ask, MessageRequest("import", **options), file, report, _note)
    return echo_result(as_json, result, f"published {_counted(result)} to {printable(result['queue'])}")


def _note(text: str) -> None:
    warn(f"note: {text}")


@contextmanager
def _progress(*, ends_batches: bool) -> Iterator[Callable[[int], None]]:
    """Yield a function that takes the number of messages handled so far, and prints it every few seconds.

    With `ends_batches`, the first Ctrl-C or SIGTERM lets the current batch finish, so that no message is duplicated.
    The function then raises CommandFailed. A later signal interrupts at once.
    """
    printed_at = time.monotonic()
    signalled_at: float | None = None
    saved_handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def restore() -> None:
        for number, handler in saved_handlers.items():
            signal.signal(number, handler)

    def stop_soon(number: int, _: object) -> None:
        nonlocal signalled_at
        if signalled_at is None:
            signalled_at = time.monotonic()
        elif time.monotonic() - signalled_at > ECHO_SECONDS:
            restore()
            signal.raise_signal(number)

    def report(messages: int) -> None:
        nonlocal printed_at
        if signalled_at is not None:
            raise CommandFailed(f"interrupted after {messages:,} messages. None is lost")
        # Signals are deferred only from the first report on, because until then there is little to wait for.
        for number, handler in saved_handlers.items():
            if ends_batches and callable(handler):
                signal.signal(number, stop_soon)
        if time.monotonic() - printed_at >= PROGRESS_SECONDS:
            printed_at = time.monotonic()
            warn(f"{messages:,} messages so far")

    try:
        yield report
    finally:
        restore()


def message_text(number: int, message: dict[str, Any]) -> str:
    """Format a message for `peek`. `message` is in the form that `export` writes, and `number` is its position."""
    properties = dict(message["properties"])
    headers = properties.pop("headers", [])
    body = _raw(message["body"])
    lines = [f"message {number}: {len(body):,} bytes"]
    if "time" in message:
        lines.append(f"  time: {in_both_zones(datetime.fromisoformat(message['time']))}")
    lines += [f"  {name}: {_shown(message[name])}" for name in ("reason", "exchange", "routing_key") if name in message]
    lines += [f"  {name}: {_shown(value)}" for name, value in properties.items()]
    lines += [f"  header {_shown(name)} ({kind}): {_shown(_plain(kind, value))}" for name, kind, value in headers]
    return "\n".join([*lines, f"  body: {_shown(body)}"])


def _plain(kind: str, value: Any) -> Any:
    """Return a header's value of the AMQP type `kind`, without the type tags inside its tables and arrays."""
    if kind == "table":
        return {_shown(name): _plain(*kind_and_value) for name, *kind_and_value in value}
    return [_plain(*element) for element in value] if kind == "array" else value


def _raw(text: Any) -> bytes:
    """Return the bytes of an exported body, which is either a string or `{"base64": ...}`."""
    return text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])


def _shown(value: object) -> str:
    """Format a value for the terminal, escaped and shortened."""
    if isinstance(value, bytes):
        # A character has up to four bytes. One more byte lets `printable` see that the text is too long.
        value = value[: 4 * SHOWN_CHARACTERS + 1].decode(errors="backslashreplace")
    return printable(value if isinstance(value, str) and value else json.dumps(value), SHOWN_CHARACTERS)


def _counted(result: dict[str, Any]) -> str:
    """Return the result's number of messages in words, such as "1 message" or "2,000 messages"."""
    return quantity(result["messages"], "message")


PARAMETERS: dict[Callable[..., int], tuple[Decorator, ...]] = {
    peek: (
        QUEUE,
        VHOST,
        click.option("--limit", type=click.IntRange(1), default=PEEKED, show_default=True),
        *choosing.OPTIONS,
    ),
    move: (
        *(QUEUE, click.argument("target", required=False, shell_complete=queue_names), VHOST),
        click.option(
            "--to-vhost",
            "target_vhost",
            shell_complete=vhost_names,
            help="Look for TARGET in this virtual host. The default is the virtual host of QUEUE.",
        ),
        click.option("--back", is_flag=True, help="Send each dead letter back to the queue that it died in."),
        click.option(
            "--return-exchange",
            is_flag=True,
            help="Give the messages an exchange that leads to TARGET, so that a consumer's retry through that exchange "
            "reaches TARGET too.",
        ),
        *(LIMIT, FORCE),
    ),
    export: (
        *(QUEUE, FILE, VHOST, LIMIT, *choosing.OPTIONS),
        click.option(
            "--remove", is_flag=True, help="Remove the messages from the queue once they have been written to disk."
        ),
        FORCE,
    ),
    import_: (
        *(QUEUE, FILE, VHOST),
        click.option(
            "--skip", type=click.IntRange(0), default=0, help="Skip this many messages at the start of the file."
        ),
        FORCE,
    ),
}


def _command(function: Callable[..., int], parameters: tuple[Decorator, ...]) -> click.Command:
    """Make a click command of the function, with these parameters and with `--demo`, `--stack` and `--json`."""

    @wraps(function)
    # `target` is positional-only, because `move` has an argument of the same name.
    def run(target: ClusterTarget, /, **given: Any) -> int:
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
