"""The options with which `messages peek` and `export` choose messages, from a queue or from the replay log."""

from datetime import datetime
from typing import Any

import click

from rmqcluster.backups.replay.model import FOREVER_MS, LEFT, Reason, ReplayQuery, Selector
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import Say
from rmqcluster.cli.durations import check_order
from rmqcluster.cli.forwarding import TypedTime
from rmqcluster.operate.messages.consumed import ConsumedRequest
from rmqcluster.operate.messages.files import ExportRequest
from rmqcluster.operate.messages.requests import MessageRequest

OPTIONS = (
    click.option(
        "--since", type=TypedTime(), help="Begin a stream or the replay log at this time, such as 14:04 or 30m (ago)."
    ),
    click.option("--until", type=TypedTime(), help="End a stream or the replay log before this time."),
    click.option("--consumed", is_flag=True, help="Take the messages that have left the queue, from the replay log."),
    click.option(
        "--reason",
        "reasons",
        multiple=True,
        type=click.Choice([reason.value for reason in Reason]),
        help="Take from the replay log what has left the queue for this reason. May be repeated.",
    ),
    click.option("--message-id", metavar="ID", help="Search the replay log for messages with this id."),
    click.option("--routing-key", metavar="KEY", help="Search the replay log for messages with this routing key."),
    click.option(
        "--header",
        "headers",
        multiple=True,
        metavar="NAME=VALUE",
        help="Search the replay log for messages with this header. May be repeated.",
    ),
)


def export_request(options: dict[str, Any], note: Say) -> ExportRequest:
    """Build the request of `peek` or `export`, and say how its times were understood."""
    options = dict(options)
    since, until = options.pop("since"), options.pop("until")
    selector = Selector(
        options.pop("message_id"), options.pop("routing_key"), tuple(map(_pair, options.pop("headers")))
    )
    is_consumed, reasons = options.pop("consumed"), tuple(dict.fromkeys(options.pop("reasons")))
    if not (is_consumed or reasons or selector != Selector()):
        _note_period(since and since.replace(microsecond=0), until and until.replace(microsecond=0), note)
        options |= {name: int(moment.timestamp()) for name, moment in (("since", since), ("until", until)) if moment}
        return MessageRequest("export", **options)
    if options.get("remove"):
        raise click.UsageError("nothing can be removed from the replay log; leave out --remove")
    _note_period(since, until, note)
    window = (round(1000 * since.timestamp()) if since else 0, round(1000 * until.timestamp()) if until else FOREVER_MS)
    reasons = reasons or (LEFT if is_consumed or until else tuple(Reason))
    query = ReplayQuery(
        options["queue"], options["vhost"], *window, reasons, None if selector == Selector() else selector
    )
    return ConsumedRequest(query.as_json(), options["limit"])


def _note_period(since: datetime | None, until: datetime | None, note: Say) -> None:
    check_order(since, until)
    if words := [f"{end} {in_both_zones(moment)}" for end, moment in (("from", since), ("before", until)) if moment]:
        note(f"reading the entries {', '.join(words)}")


def _pair(header: str) -> tuple[str, str]:
    name, sign, value = header.partition("=")
    if not (name and sign):
        raise click.UsageError("--header needs a name and a value, as in --header order=4711")
    return name, value
