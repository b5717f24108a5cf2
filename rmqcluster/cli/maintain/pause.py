"""The commands `pause` and `resume`, which suspend the cluster's automatic actions for a while.

A pause expires by itself, so that it cannot be forgotten.
"""

from contextlib import suppress

import click

from rmqcluster.base.commands import Command
from rmqcluster.base.config import parse
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json, echo_result, say
from rmqcluster.cluster.control import pauses
from rmqcluster.cluster.status.format import duration, shown
from rmqcluster.operate.operation_progress import operator


def seconds_of(_context: click.Context, _option: click.Parameter, text: str | None) -> float | None:
    """Parse an option's duration, such as `90s`, `10m` or `2h`, into seconds. This is a callback for click.

    Raises click.BadParameter unless it has a unit, and lies between a second and a week.
    """
    if text is None:
        return None
    with suppress(ValueError):
        seconds = parse.duration(text)
        if text.strip()[-1].isalpha() and 1 <= seconds <= pauses.SECONDS_MAX:  # a bare 10 might be meant as minutes
            return seconds
    raise click.BadParameter(f"{shown(text, 60)!r} must be like 90s, 10m or 2h, and at most 168h")


@click.command()
@click.option(
    "--for",
    "seconds",
    callback=seconds_of,
    metavar="D",
    default="1h",
    show_default=True,
    help="Pause for this long, such as 90s, 10m or 2h.",
)
@click.option("--why", metavar="W", default="", help="Show this reason for the pause in the status.")
@command_options()
def pause(session: Session, seconds: float, why: str, as_json: bool) -> int:
    """Stop automatic actions for a while: no label moves, nothing is replaced, grown or rebalanced."""
    result = pauses.pause(session.store, seconds, why, operator())
    text = (
        f"paused for {duration(seconds)}, {result['paused']}. It expires by itself; to end it now: {Command('resume')}"
    )
    echo_json(result) if as_json else say(text)
    return 0


@click.command()
@command_options()
def resume(session: Session, as_json: bool) -> int:
    """End a pause."""
    paused = pauses.resume(session.store, operator())
    text = "no pause was active" if paused is None else f"resumed; was paused {shown(paused)}"
    return echo_result(as_json, {"resumed": paused is not None, "was": paused}, text)
