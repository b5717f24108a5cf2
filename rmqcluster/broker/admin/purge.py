"""Purges classic and quorum queues through the management API, and reports the outcome for each.

Streams are left alone. RabbitMQ cannot purge one: only its retention removes its messages.

The counts come from the queues themselves, since the API's statistics lag and may call a full queue empty.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import Command
from rmqcluster.base.suggestions import queue_suggestion
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.discards import CountedMessages, QueueCounter
from rmqcluster.broker.http import ApiClosed, ManagementClient, StatusError, api_path
from rmqcluster.errors import CommandFailed, RmqclusterError, WrongArgument

PLANNED, PURGED, FAILED, LEFT_ALONE = "planned", "purged", "failed", "left_alone"  # the outcome for a queue
Entry = dict[str, Any]  # one queue of the report, with the fields that `planned` gives it


def plan(admin: ManagementClient, names: Collection[str] = (), vhost: str | None = None) -> list[Entry]:
    """List the chosen queues with what a purge would do to each, without changing anything. See `chosen`."""
    rows = admin.rows("/api/queues?disable_stats=true")
    return chosen([planned(row) for row in rows], names, vhost)


def chosen(entries: list[Entry], names: Collection[str], vhost: str | None) -> list[Entry]:
    """Return the queues of these names, or all if there are no names. `vhost` limits the choice to that virtual host.

    Raises WrongArgument if a name fits no queue or several, or if the virtual host has no queue.
    """
    candidates = [entry for entry in entries if vhost in (None, entry["vhost"])]
    for name in names:
        vhosts = sorted(printable(entry["vhost"]) for entry in candidates if entry["name"] == name)
        if not vhosts:
            raise _no_queue(entries, name, vhost)
        if len(vhosts) > 1:
            raise WrongArgument(
                f"{', '.join(vhosts)} each have a queue {printable(name)}. Nothing was purged. Choose one with --vhost"
            )
    if vhost is not None and not candidates:
        raise _no_queue(entries, None, vhost)
    return [entry for entry in candidates if not names or entry["name"] in names]


def _no_queue(entries: list[Entry], name: str | None, vhost: str | None) -> WrongArgument:
    queue = "queue" if name is None else f"queue {printable(name)}"
    where = "" if vhost is None else f" in the virtual host {printable(vhost)}"
    suggestion = queue_suggestion(name, vhost, [(entry["vhost"], entry["name"]) for entry in entries])
    advice = suggestion or f". See: {Command('queues')}"
    return WrongArgument(f"there is no {queue}{where}. Nothing was purged{advice}")


def planned(row: Mapping[str, Any]) -> Entry:
    """Make the entry for a queue that the management API lists. "ready" is None unless it is `counted`."""
    return {
        "vhost": row["vhost"],
        "name": row["name"],
        "type": row.get("type"),
        "ready": None,
        "outcome": LEFT_ALONE if row.get("type") == "stream" else PLANNED,
        "error": None,
    }


def counted(entries: list[Entry], counter: QueueCounter, say: Callable[[str], object]) -> list[Entry]:
    """Return a plan with the counts of the queues that answer. If none can be asked, `say` gets the reason.

    "held" is there only for a queue that has dead letters or delayed retries.
    """
    try:
        counts = counter.backlogs((entry["vhost"], entry["name"]) for entry in entries if entry["outcome"] == PLANNED)
    except RmqclusterError as error:  # A purge itself needs neither the cookie nor RabbitMQ's tools.
        say(f"the queues could not be counted: {error}")
        return entries
    return [entry | _count_fields(counts.get((entry["vhost"], entry["name"]))) for entry in entries]


def _count_fields(count: CountedMessages | None) -> Entry:
    if count is None:
        return {}
    held = count.limited - count.ready
    return {"ready": count.ready} | ({"held": held} if held else {})


def purge(admin: ManagementClient, entries: list[Entry]) -> Iterator[Entry]:
    """Purge the queues of a plan, and yield each one's entry with its outcome.

    A queue that RabbitMQ refuses to purge is marked as failed, and the others follow. Raises BrokerUnavailable.
    """
    for entry in entries:
        if entry["outcome"] == PLANNED:
            try:
                admin.send("DELETE", api_path("queues", entry["vhost"], entry["name"], "contents"))
            except (StatusError, CommandFailed) as error:
                entry.update(outcome=FAILED, error=briefly(error))
            else:
                entry.update(outcome=PURGED)
        yield entry


def line(entry: Entry) -> str:
    """Format an entry as a line for the operator."""
    ready = "unknown" if entry["ready"] is None else entry["ready"]
    counts = f"{ready} ready"
    if held := entry.get("held"):
        counts += f"; {held} dead letters or delayed retries, which RabbitMQ purges from 4.3 on"
    outcomes = {
        PLANNED: f"would be purged ({counts})",
        PURGED: f"purged ({counts})",
        FAILED: f"not purged ({entry['error']})",
        LEFT_ALONE: "a stream, left alone",
    }
    return f"{printable(entry['vhost'])} {printable(entry['name'])}: {outcomes[entry['outcome']]}"


def summary(entries: list[Entry]) -> dict[str, Any]:
    """Build the JSON answer to a purge request. Its "text" is for the operator to read."""
    return {
        "queues": entries,
        "is_complete": all(entry["outcome"] != FAILED for entry in entries),
        "text": "\n".join([*map(line, entries), _total(entries)]),
    }


def extent(entries: list[Entry]) -> str:
    """Say what a planned purge deletes, as the object of a sentence."""
    counts = [entry["ready"] for entry in entries if entry["outcome"] == PLANNED]
    unknown = f", and {quantity(counts.count(None), 'queue')} not counted" if None in counts else ""
    ready = "their number is unknown" if set(counts) == {None} else f"{sum(filter(None, counts)):,} ready{unknown}"
    return f"every message in {quantity(len(counts), 'queue')} ({ready})"


def _total(entries: list[Entry]) -> str:
    """Say how many of the queues were purged, or would be."""
    if not entries:
        return "there is no queue to purge"
    outcomes = [entry["outcome"] for entry in entries]
    queues = quantity(len(entries), "queue")
    if PLANNED in outcomes:
        return f"{outcomes.count(PLANNED):,} of {queues} would be purged"
    return f"{outcomes.count(PURGED):,} of {queues} purged"


def briefly(error: RmqclusterError) -> str:
    """Say in a few words why a request to the management API failed."""
    if isinstance(error, ApiClosed):
        return str(error)
    return f"HTTP {error.status}" if isinstance(error, StatusError) else str(error.__cause__ or error)
