"""The routes that show what this supervisor knows. They show no secret, and name clients only with the token."""

from dataclasses import asdict, replace
from datetime import UTC, datetime

from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.supervisor.api.answers import EVENTS, HTML, PROMETHEUS, Answer, Context, as_json, not_now, starting
from rmqcluster.supervisor.api.document import status_of
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.api.operator_shell import where_to_type
from rmqcluster.supervisor.api.page.document import POLICY, page_html


def status(context: Context) -> Answer:
    """The document of `status --json`."""
    found = context.status
    return starting() if found is None else as_json(found.as_json())


def disk(context: Context) -> Answer:
    """How new this disk is, and what it remembers of the others: for supervisors without Redis."""
    if context.snapshot is None:
        return starting()
    found = context.snapshot.observation.disk
    known = dict(found.marker.generations) if found.marker else {}
    return as_json({"cluster_id": found.cluster_id, "generation": found.generation, "generations": known})


def metrics(context: Context) -> Answer:
    return Answer(200, PROMETHEUS, metrics_text(context.status, context.snapshot, context.tick_age_seconds))


def page(context: Context) -> Answer:
    """Made once for all pages that are open: each asks every second, and at every event."""
    seen, request = context.snapshot, context.request
    if seen is None:
        early = starting()
        return replace(early, headers=(*early.headers, ("Refresh", "1")))
    newest = seen.events[-1].id if seen.events else ""
    key = (seen.tick_at, newest, request.outside, request.has_token)
    return context.reach.shared.answer(key, context.now, lambda: _page(context, seen))


def _page(context: Context, seen: Snapshot) -> Answer:
    text = page_html(
        status_of(seen, context.now, context.settings, names_clients=context.request.has_token),
        context.settings.node,
        seen.events,
        context.settings.policy.ttl_seconds,
        datetime.now(UTC).timestamp(),
        outside=context.request.outside,
        where=where_to_type(context.settings),
        names_clients=context.request.has_token,
        console_url=context.settings.console_url,
    )
    return Answer(200, HTML, text, (("Content-Security-Policy", POLICY),))


def history(context: Context) -> Answer:
    """What happened, oldest first, as far as this supervisor remembers it."""
    events = context.snapshot.events if context.snapshot else ()
    return as_json([asdict(one) for one in events])


def config(context: Context) -> Answer:
    """The settings by their names; whatever is not known to be harmless is masked."""
    return as_json({**dict(context.settings.effective), "RABBITMQ_NODENAME": context.settings.node})


def lookup(context: Context) -> Answer:
    """What the broker or a scheduler answers; `lookups.py` has the documents."""
    return context.reach.lookups[context.request.path]() if context.reach.lookups is not None else starting()


def events(context: Context) -> Answer:
    """What happens, as it happens; a client that comes back names the last event that it has seen."""
    if context.reach.listen is None:
        return not_now("this supervisor sends no events now")
    return Answer(200, EVENTS, "", stream=context.reach.listen(context.request.headers.get("last-event-id", "")))
