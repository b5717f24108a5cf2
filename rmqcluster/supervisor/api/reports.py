"""The handlers of the read-only routes that show what this supervisor knows. `routes.py` gives them their paths.

They never show a secret. The accounts and addresses of RabbitMQ's clients appear only if the request has the HTTP
token.
"""

from dataclasses import replace
from datetime import UTC, datetime

from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.supervisor.api.answers import (
    EVENTS,
    HTML,
    JSON,
    PROMETHEUS,
    Answer,
    Context,
    as_json,
    not_now,
    starting,
)
from rmqcluster.supervisor.api.document import status_of
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.api.operator_shell import shell_of, where_to_type
from rmqcluster.supervisor.api.page.document import POLICY, login_url_of, page_html
from rmqcluster.supervisor.api.page.frame import REFRESH_QUERY, for_refresh
from rmqcluster.supervisor.api.page.incidents import HISTORY_POLICY, history_html


def status(context: Context) -> Answer:
    """Answer with the document that `status --json` prints. It names clients only if the request has the token."""
    cluster_status = context.status
    return starting() if cluster_status is None else as_json(cluster_status.as_json())


def disk(context: Context) -> Answer:
    """Answer with this disk's cluster id and generation, and the generations that it remembers of the other members.

    Other supervisors ask for this when they cannot get it from Redis.
    """
    if context.snapshot is None:
        return starting()
    own_disk = context.snapshot.observation.disk
    generations = dict(own_disk.marker.generations) if own_disk.marker else {}
    return as_json({"cluster_id": own_disk.cluster_id, "generation": own_disk.generation, "generations": generations})


def links(context: Context) -> Answer:
    """Answer another supervisor with the link reports that this one has."""
    if context.reach.links is None:
        return starting()
    return Answer(200, JSON, context.reach.links(context.given.get("nonce", "")))


def metrics(context: Context) -> Answer:
    """Answer with the metrics in Prometheus' text format."""
    return Answer(200, PROMETHEUS, metrics_text(context.status, context.snapshot, context.tick_age_seconds))


def page(context: Context) -> Answer:
    """Answer with the status page.

    The script of each visible page fetches it again every second and at every event, so equal requests share one
    rendering for a moment. Before the first tick, the answer is a 503 that makes the browser try again.
    """
    snapshot = context.snapshot
    request = context.request
    if snapshot is None:
        too_early = starting()
        return replace(too_early, headers=(*too_early.headers, ("Refresh", "1")))
    newest_event_id = snapshot.events[-1].id if snapshot.events else ""
    cache_key = (snapshot.tick_at, newest_event_id, request.outside, request.has_token)
    whole = context.reach.shared.answer(cache_key, context.now, lambda: _page(context, snapshot))
    return replace(whole, body=for_refresh(whole.body)) if request.query == REFRESH_QUERY else whole


def _page(context: Context, snapshot: Snapshot) -> Answer:
    cluster_status = status_of(snapshot, context.now, context.settings, names_clients=context.request.has_token)
    text = page_html(
        cluster_status,
        context.settings.node,
        context.reach.history.incidents(names_clients=context.request.has_token),
        context.settings.policy.ttl_seconds,
        datetime.now(UTC).timestamp(),
        outside=context.request.outside,
        where=where_to_type(context.settings),
        names_clients=context.request.has_token,
        console_url=context.settings.console_url,
        login_url=login_url_of(context.settings, cluster_status) if context.request.outside else None,
    )
    return Answer(200, HTML, text, (POLICY,))


def history_page(context: Context) -> Answer:
    """Answer with one page of the incidents, which names clients only if the request has the token."""
    settings = context.settings
    incidents = context.reach.history.incidents(names_clients=context.request.has_token)
    number = int(context.given.get("page", 1))
    now = datetime.now(UTC).timestamp()
    text = history_html(incidents, number, settings.node, shell_of(settings), where_to_type(settings), now)
    return Answer(200, HTML, text, (HISTORY_POLICY,))


def config(context: Context) -> Answer:
    """Answer with the effective settings by name. Any value that is not known to be harmless is already masked."""
    return as_json({**dict(context.settings.effective), "RABBITMQ_NODENAME": context.settings.node})


def lookup(context: Context) -> Answer:
    """Answer a path for which the broker or a scheduler has to be asked, through its handler in `lookups.py`."""
    return context.reach.lookups[context.request.path]() if context.reach.lookups is not None else starting()


def events(context: Context) -> Answer:
    """Answer with a stream of server-sent events, which resumes after the `Last-Event-ID` of a returning client."""
    if context.reach.listen is None:
        return not_now("this supervisor sends no events now")
    return Answer(200, EVENTS, "", stream=context.reach.listen(context.request.headers.get("last-event-id", "")))
