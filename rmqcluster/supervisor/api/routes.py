"""The table of a supervisor's HTTP routes, and the functions that authorise a request and pass it to its handler.

There are no sockets here: a `Request` and the supervisor's state go in, and an `Answer` comes out. `/openapi.json` and
the table in `docs/http.md` are generated from the same rows. The *token* is the secret in RMQCLUSTER_HTTP_TOKEN.
"""

import base64
import hmac
from collections.abc import Callable
from dataclasses import replace

from rmqcluster.base.config.reader_key import is_reader_key
from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.control import pauses
from rmqcluster.cluster.core.admission import DROPPED_STATUS, WITNESS_PATH
from rmqcluster.cluster.core.history_days import DAYS_PATH
from rmqcluster.cluster.core.links import LINKS_PATH
from rmqcluster.supervisor.api import health, history, reports, shapes, verbs
from rmqcluster.supervisor.api.answers import EVENTS, HTML, PROMETHEUS, TEXT, Answer, Context, Request, as_json
from rmqcluster.supervisor.api.openapi import document
from rmqcluster.supervisor.api.page.frame import HISTORY_PATH
from rmqcluster.supervisor.api.route import Parameter, Route

OFF = "requests that change something are off: set RMQCLUSTER_HTTP_TOKEN on all members, or use the command line\n"
ASKS_FOR_TOKEN = "this takes the secret of RMQCLUSTER_HTTP_TOKEN, as a header: Authorization: Bearer SECRET\n"  # noqa: S105
ASKS_FOR_PASSWORD = "log in with any name; the password is the secret of RMQCLUSTER_HTTP_TOKEN\n"  # noqa: S105
STRANGER = "web pages of other origins may not use this\n"
REFUSALS = (400, 401, 403, 409, 503)  # the error statuses of every route that changes something
HEALTH_CHECKS = ("/livez", "/readyz", "/serving", WITNESS_PATH)  # what proxies and Docker ask, which cannot log in
LOG_IN = Answer(401, TEXT, ASKS_FOR_PASSWORD, (("WWW-Authenticate", 'Basic realm="rmqcluster", charset="UTF-8"'),))


def _description(_context: Context) -> Answer:
    """Answer with the OpenAPI document."""
    return as_json(document(ROUTES.values()))


def _operation(path: str, handler: Callable[[Context], Answer], meaning: str, *parameters: Parameter) -> Route:
    """Make a route that requests an operation.

    It answers 202 if the operation was requested, 200 if there is nothing to do, and 404 if a parameter names no
    member.
    """
    statuses = (202, *REFUSALS, *([404] if parameters else []))
    return Route(path, handler, meaning, shape=shapes.REQUESTED, statuses=statuses, parameters=parameters, changes=True)


NODE = Parameter("node", "the member: its node name, its host or its number", required=True)
TABLE = (
    Route("/livez", health.livez, "is the supervisor's loop alive?", TEXT, str, (503,)),
    Route("/readyz", health.readyz, "may clients connect to this member?", TEXT, str, (503,)),
    Route("/serving", health.serving, "the same, and is its site the one that serves?", TEXT, str, (503,)),
    Route(
        WITNESS_PATH,
        health.dropped,
        "for a proxy: 410 if a majority of the brokers has dropped another member",
        TEXT,
        str,
        (400, 404, DROPPED_STATUS, 503),
        parameters=(
            Parameter("member", "its node name, or either half of that", required=True),
            Parameter("clients", "how many the proxy would disconnect, for the history", most=10_000_000),
        ),
    ),
    Route(
        "/status",
        reports.status,
        "the document of `status --json`",
        shape=shapes.STATUS,
        statuses=(503,),
        names_clients=True,
    ),
    Route("/queues", reports.lookup, "the queues with a problem", shape=shapes.QUEUES, statuses=(503,)),
    Route("/peers", reports.lookup, "the instances on the bus, at most 100", shape=shapes.PEERS, statuses=(503,)),
    Route("/tasks", reports.lookup, "tasks by state, workers by tier", shape=shapes.TASKS, statuses=(503,)),
    Route("/uptimes", reports.lookup, "seconds since each broker started", shape=shapes.UPTIMES, statuses=(503,)),
    Route(
        "/incidents",
        history.incidents,
        "the document of `history --brief --json`",
        shape=history.INCIDENTS_SHAPE,
        statuses=(400,),
        parameters=(Parameter("hours", "how far back; by default all", most=history.HOURS_MAX),),
        names_clients=True,
    ),
    Route("/history", history.events, "what happened, by whom, by which rule", shape=history.EVENTS_SHAPE),
    Route("/events", reports.events, "the same as it happens, and each new status", EVENTS, statuses=(503,)),
    Route("/explain", health.explain, "the rules that it follows, and why not those above", TEXT, str, (503,)),
    Route("/config", reports.config, "the settings; secrets and names of accounts are masked", shape=shapes.CONFIG),
    Route("/disk", reports.disk, "how new its disk is, for its peers", shape=shapes.DISK, statuses=(503,)),
    Route(
        LINKS_PATH,
        reports.links,
        "what the members have measured of their links, signed, for its peers",
        shape={},
        statuses=(400, 503),
        parameters=(Parameter("nonce", "any text, which the signature then covers"),),
    ),
    Route(
        DAYS_PATH,
        history.days,
        "its copy of the history, signed, for its peers",
        shape=history.DAYS_SHAPE,
        statuses=(400,),
        parameters=(Parameter("day", "a date"), Parameter("nonce", "as above")),
    ),
    Route("/metrics", reports.metrics, "for Prometheus", PROMETHEUS, str),
    Route("/openapi.json", _description, "this table for programs", shape={}),
    Route("/", reports.page, "the status for people, as it changes", HTML, str, (503,), names_clients=True),
    Route(
        HISTORY_PATH,
        reports.history_page,
        "the incidents for people",
        HTML,
        str,
        (400,),
        parameters=(Parameter("page", "1 has the newest", most=10_000),),
        names_clients=True,
    ),
    _operation("/drain", verbs.drain, "take a member into maintenance", NODE),
    _operation("/revive", verbs.revive, "bring it back", NODE),
    _operation(
        "/failover",
        verbs.failover,
        "move the master label",
        Parameter("to", "the new master; by default any other member"),
    ),
    _operation("/rebalance", verbs.rebalance, "rebalance the queue leaders"),
    Route(
        "/pause",
        verbs.pause,
        "no automatic actions for a while",
        shape=shapes.PAUSED,
        statuses=REFUSALS,
        parameters=(
            Parameter("for", f"seconds; by default {verbs.PAUSE_SECONDS}", most=pauses.SECONDS_MAX),
            Parameter("why", "the reason, which the status shows"),
        ),
        changes=True,
    ),
    Route("/resume", verbs.resume, "end a pause", shape=shapes.RESUMED, statuses=REFUSALS, changes=True),
)
ROUTES = {route.path: route for route in TABLE}


def answer(request: Request, context: Context) -> Answer:
    """Find the request's route, check the method, the token and the parameters, and call the handler.

    Every request passes through here, so no handler can forget to check the token. Without RMQCLUSTER_HTTP_LOGIN, only
    a route that changes something requires it here. A read-only route without parameters ignores the query.
    """
    if lacks_login(request, context.settings):
        return LOG_IN
    route = ROUTES.get(request.path)
    if route is None:
        return Answer(404, TEXT, "no such path; /openapi.json lists all\n")
    if request.method not in route.methods:
        allowed = ", ".join(route.methods)
        return Answer(405, TEXT, f"{request.path} takes {allowed}\n", (("Allow", allowed),))
    has_logged_in = context.settings.http_login and _is_token(_secret(request), context.settings)
    has_token = request.has_token or has_logged_in or _has_bearer_token(request, context)
    has_reader_key = "authorization" in request.headers and is_reader_key(context.settings, _secret(request))
    context = replace(context, request=replace(request, has_token=has_token, has_reader_key=has_reader_key))
    if not route.changes and not route.parameters:
        return route.answer(context)
    if route.changes and (refusal := _refusal(context)) is not None:
        return refusal
    try:
        parameters = route.read(request.query)
    except ValueError as error:
        return Answer(400, TEXT, f"{error}\n")
    return route.answer(replace(context, given=parameters))


def answer_after_login(request: Request, context: Context) -> Answer:
    """Answer a request to the login port, which is open to the outside, so that every path needs the token.

    The token may come as the password of a Basic login, or as a Bearer token. A route that changes something still
    accepts only the Bearer token, because a browser also sends a remembered password with requests that other web pages
    cause.
    """
    if not _is_token(_secret(request), context.settings):
        return LOG_IN
    return answer(replace(request, outside=True, has_token=True), context)


def lacks_login(request: Request, settings: Settings) -> bool:
    """Tell whether RMQCLUSTER_HTTP_LOGIN refuses this request, which it does without the token or the members' key."""
    if not settings.http_login or request.path in HEALTH_CHECKS:
        return False
    secret = _secret(request)
    return not (_is_token(secret, settings) or is_reader_key(settings, secret))


def _secret(request: Request) -> str:
    """Return the password of the request's Basic login, or its Bearer token, or ""."""
    scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
    return _password(credentials) if scheme.lower() == "basic" else credentials


def _is_token(secret: str, settings: Settings) -> bool:
    token = settings.http_token
    return token is not None and bool(secret) and hmac.compare_digest(secret.encode(), token.value.encode())


def _password(encoded: str) -> str:
    """Return the password in the credentials of a Basic login, or "" if they are malformed. The name is ignored."""
    try:
        return base64.b64decode(encoded, validate=True).decode().partition(":")[2]
    except ValueError:
        return ""


def _has_bearer_token(request: Request, context: Context) -> bool:
    """Tell whether a token is configured, and the request's Authorization header has it as a Bearer token."""
    scheme, _, secret = request.headers.get("authorization", "").partition(" ")
    return scheme.lower() == "bearer" and _is_token(secret, context.settings)


def _refusal(context: Context) -> Answer | None:
    """Return the error response if this request is not allowed to change anything, or None if it is."""
    token = context.settings.http_token
    headers = context.request.headers
    if not token:
        return Answer(403, TEXT, OFF)
    if "origin" in headers and headers["origin"].partition("://")[2] != headers.get("host"):
        return Answer(403, TEXT, STRANGER)
    if not _has_bearer_token(context.request, context):
        return Answer(401, TEXT, ASKS_FOR_TOKEN, (("WWW-Authenticate", "Bearer"),))
    return None
