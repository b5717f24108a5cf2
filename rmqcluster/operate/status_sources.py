"""Reads everything that `status` needs: from Redis, or directly from supervisors and brokers if Redis cannot tell.

Without Redis, the supervisors that this machine knows are asked first, and then those that they name. Every request is
bounded in time and size. Whatever does not answer stays unknown.
"""

import http.client
import os
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, TypeVar

from rmqcluster.access.session import Session
from rmqcluster.base.config import parse
from rmqcluster.base.config.reader_key import reader_login
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.links import LinkFindings
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView, View
from rmqcluster.cluster.core.overlay import Overlay
from rmqcluster.cluster.core.records import FROZEN, UNRESPONSIVE, Past
from rmqcluster.cluster.core.remarks import RemarkPart, read_hold
from rmqcluster.cluster.core.risks import TlsState
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.status.demo_advice import StoppedParts, with_start_commands
from rmqcluster.cluster.status.history import EVENTS_READ, read_past
from rmqcluster.cluster.status.model import ProxyCount, Sources, Status
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store import fields
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.deploy.rollout.survey import without_full_queues
from rmqcluster.errors import BrokerUnavailable, RmqclusterError, StoreRefused, StoreUnavailable
from rmqcluster.supervisor.api.document import FROM_MONITOR
from rmqcluster.supervisor.api.task_health import as_deployed, read_task_health

ANSWER_SECONDS = 2.0
ANSWER_BYTES_MAX = 16 * 1024 * 1024
ADDRESSES_MAX = 16  # how many supervisors or brokers are asked at once; no further round begins after this many
T = TypeVar("T")
Trouble = tuple[str, str]  # why Redis cannot be used, and the fix


class NoAnswer(RmqclusterError):
    """A supervisor gave no usable answer."""


def read_status(
    session: Session,
    stack: bool = False,
    stopped_services: tuple[str, ...] = (),
    has_unloaded_project: bool = False,
    swarm_error: str = "",
    *,
    proxies: ProxyCount | None = None,
    tasks: TaskHealth | None = None,
    overlay: Overlay | None = None,
    ignore_full_queues: bool = False,
) -> Status:
    """Read the cluster once, and return its status. A server that does not answer is reported there, not raised.

    With `stack`, the health of the task services is read too, unless it is given as `tasks`. With
    `ignore_full_queues`, the status leaves those out. The other arguments are what a Swarm manager has found out, and
    are passed on to the status.
    """
    sources = replace(read_sources(session), overlay=overlay or Overlay())
    if ignore_full_queues:
        sources = without_full_queues(sources)
    if tasks or stack:
        health = as_deployed(tasks or read_tasks(session), session.settings.scheduler, sources.store)
        sources = replace(sources, tasks=health)
    if session.demo:
        sources = with_start_commands(sources, _stopped_in_demo())
    sources = replace(sources, stopped_services=stopped_services, has_unloaded_project=has_unloaded_project)
    return summarise(replace(sources, swarm_error=swarm_error, proxies=proxies))


def _stopped_in_demo() -> StoppedParts:
    demo = state.load(default_directory())
    members = frozenset(node.name for node in demo.nodes if not node.is_up and node.number <= demo.size)
    return StoppedParts(members, redis=not demo.redis.is_up, epmd=not demo.epmd.is_up)


def read_tasks(session: Session) -> TaskHealth:
    """Read the health of the schedulers, workers and PostgreSQL."""
    return read_task_health(session.settings.scheduler, {} if session.demo else os.environ)


def read_sources(session: Session) -> Sources:
    """Read what `read_status` summarises, without the task services' health or the state of Swarm or the demo."""
    return _read(session, partial(_directly, session, session.supervisors, session.brokers))


def read_status_again(session: Session, seen: Mapping[str, str | None]) -> Status:
    """Read the status for `rmqcluster monitor`, which has no broker but remembers the members that it has `seen`.

    `seen` maps a node name to its supervisor's address. These addresses came from Redis, so no broker is asked: that
    would send a password there.
    """

    def directly(store: StoreView | None, trouble: Trouble) -> Sources:
        supervisors = {address: node for node, address in seen.items() if address} or session.supervisors
        sources = _directly(session, supervisors, {}, store, trouble)
        return replace(sources, named=sources.named.union(seen))

    tasks = read_tasks(session)
    return summarise(replace(_read(session, directly), tasks=tasks))


def _read(session: Session, directly: Callable[[StoreView | None, Trouble], Sources]) -> Sources:
    """Read the sources from Redis if it holds any broker's view, and otherwise with `directly`."""
    started_at = time.monotonic()
    try:
        store = session.store.snapshot()
    except StoreUnavailable as error:
        return replace(directly(None, (str(error), error.fix)), store_refuses=isinstance(error, StoreRefused))
    if any(announcement.view for announcement in store.announcements.values()):
        return _from_store(session, store, started_at)
    return directly(store, ("", ""))


def _from_store(session: Session, store: StoreView, started_at: float) -> Sources:
    """Build the sources from Redis alone. It holds what the brokers see, and its history says since when."""
    return Sources(
        is_plain_container=session.settings.setup.is_plain,
        policy=session.settings.policy,
        store=store,
        store_age_seconds=time.monotonic() - started_at,
        store_address=session.settings.redis.address,
        past=_past(session),
        workload=read_workload(session),
    )


def read_workload(session: Session) -> WorkloadReport | None:
    """Return the report of warnings about applications, or None if there is none or Redis cannot be read."""
    return read_workload_with_age(session)[0]


def read_workload_with_age(session: Session) -> tuple[WorkloadReport | None, float]:
    """Return what `read_workload` does, and the report's age in seconds, which is 0 without a report."""
    try:
        stored = session.store.read_workload()
    except StoreUnavailable:
        stored = None
    if stored is None:
        return None, 0.0
    report, age_seconds = stored
    return report.aged(age_seconds), age_seconds


def _past(session: Session) -> Past:
    """Summarise the history in Redis. The summary is empty if that cannot be read."""
    try:
        events = session.store.recent_events(EVENTS_READ)
    except StoreUnavailable:
        return Past()
    return read_past(events, datetime.now(UTC).timestamp())


def _directly(
    session: Session, supervisors: dict[str, str], brokers: Mapping[str, str], store: StoreView | None, trouble: Trouble
) -> Sources:
    """Build the sources by asking all supervisors and brokers that can be found.

    This is for a Redis that is silent or holds no broker's view. If all supervisors that answer report trouble with
    Redis, its content is ignored too: a Redis that can be read but not written is out of date.
    """
    settings = session.settings
    if store is not None and not session.demo:
        supervisors = {f"{node.partition('@')[2]}:{settings.http_port}": node for node in store.members} | supervisors
    documents = ask_supervisors(supervisors, reader_login(settings))
    redis_troubles = [_redis_trouble(document) for document in documents.values()]
    if redis_troubles and all(reason for reason, _ in redis_troubles):
        store = None
        trouble = redis_troubles[0]
    rows = [row for document in documents.values() for row in _rows(document)]
    redis_sections = [_field(document, "redis", dict) for document in documents.values()]
    contact_ages = [
        seconds for section in redis_sections if (seconds := _field(section, "last_contact_seconds", float)) is not None
    ]
    cluster_ids = {str(document["cluster_id"]) for document in documents.values() if document.get("cluster_id")}
    reports = {node: report for node, document in documents.items() if (report := _report(node, document))}
    announcements = {**(store.announcements if store else {}), **reports}
    return Sources(
        policy=settings.policy,
        store=store,
        store_address=settings.redis.address,
        store_trouble=trouble[0],
        store_fix=trouble[1],
        is_plain_container=settings.setup.is_plain,
        last_contact_seconds=min(contact_ages, default=None),
        views=ask_brokers(settings, _without_unbooted(brokers, announcements)),
        reports=reports,
        management=brokers,
        named=frozenset(node for row in rows if (node := _field(row, "node", str))),
        cluster_id=cluster_ids.pop() if len(cluster_ids) == 1 else None,
        past=_past(session) if store is not None else Past(),
        workload=read_workload(session) if store is not None else None,
    )


def _without_unbooted(brokers: Mapping[str, str], announcements: Mapping[str, Announcement]) -> dict[str, str]:
    """Leave out the brokers that their supervisors report as down or starting.

    A booting broker opens its management port before it can list the members, and logs a crash when it is asked to.
    """
    unbooted = {
        node
        for node, announcement in announcements.items()
        if announcement.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING)
    }
    return {node: address for node, address in brokers.items() if node not in unbooted}


def _redis_trouble(document: Mapping[str, Any]) -> Trouble:
    """Return the trouble with Redis that a supervisor's `/status` reports."""
    reason, fix = (_field(document.get("redis"), name, str) for name in ("trouble", "fix"))
    return reason or "", fix or ""


def ask_supervisors(known: Mapping[str, str], login: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Fetch `/status` from the `known` supervisors and from those that they name; return the documents by node.

    `known` maps "host:port" to a node name, and `login` has the headers to send. A document that comes from
    `rmqcluster monitor` is left out.
    """
    documents: dict[str, dict[str, Any]] = {}
    asked: set[str] = set()
    to_ask = dict(known)
    while to_ask and len(asked) < ADDRESSES_MAX:
        asked |= set(to_ask)
        answers = _all_at_once(lambda address: parse_json(fetch(address, "/status", login)), to_ask)
        documents |= {
            to_ask[address]: document
            for address, document in answers.items()
            if isinstance(document, dict) and FROM_MONITOR not in document
        }
        named = {
            address: node
            for document in answers.values()
            for row in _rows(document)
            if (address := _field(row, "http", str)) and (node := _field(row, "node", str))
        }
        to_ask = {address: node for address, node in named.items() if node not in documents and address not in asked}
    return documents


def ask_brokers(settings: Settings, addresses: Mapping[str, str]) -> dict[str, View]:
    """Ask each broker which members it lists, and return the views of those that answer, by node name.

    Without the cookie, from which the monitoring account's password is derived, none is asked.
    """
    if not settings.cookie:
        return {}
    api = ManagementApi(settings)
    nodes = {address: node for node, address in addresses.items()}
    answers = _all_at_once(lambda address: api.peer_view(nodes[address], address), nodes)
    return {nodes[address]: view for address, view in answers.items()}


def fetch(address: str, path: str, login: Mapping[str, str] | None = None) -> str:
    """GET `path` from a supervisor and return the body, even with an error status.

    `login` has the headers to send. Raises NoAnswer, also if the supervisor refuses that login.
    """
    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise NoAnswer(f"{address!r} is not an address; it must be {allowed}") from None
    connection = TimedConnection(host, port, timeout=ANSWER_SECONDS)
    try:
        status, body = ask(connection, "GET", path, login, ANSWER_BYTES_MAX)
    except (OSError, http.client.HTTPException) as error:
        raise NoAnswer(f"the supervisor at {address} does not answer: {error}") from error
    if status == http.client.UNAUTHORIZED:
        raise NoAnswer(f"the supervisor at {address} asks for a login. Give this command the members' Erlang cookie")
    return body.decode("utf-8", "replace")


def _all_at_once(question: Callable[[str], T], addresses: Iterable[str]) -> dict[str, T]:
    """Call `question` for up to ADDRESSES_MAX addresses in parallel. Those that fail are left out of the result."""

    def ask_one(address: str) -> tuple[str, T] | None:
        try:
            return address, question(address)
        except (NoAnswer, BrokerUnavailable, ValueError):
            return None

    asked = sorted(addresses)[:ADDRESSES_MAX]
    if not asked:
        return {}
    with ThreadPoolExecutor(len(asked)) as pool:
        return dict(answer for answer in pool.map(ask_one, asked) if answer is not None)


def _report(node: str, document: Mapping[str, Any]) -> Announcement | None:
    """Rebuild a supervisor's announcement from its own row in its `/status`. Return None if it has no such row."""
    row = next((row for row in _rows(document) if row.get("node") == node), None)
    if row is None:
        return None
    tls_mode = _field(row, "tls", str)
    expiring = _field(row, "expiring", list)
    expired = _field(row, "expired", list)
    own_days, ca_days, public_days = (
        _field(row, name, int) for name in ("certificate_days", "ca_days", "public_certificate_days")
    )
    reached = _field(row, "reaches", list)
    is_running = _field(row, "running", bool)
    is_silent = row.get("state") in (UNRESPONSIVE, FROZEN)
    held = _field(row, "held", str)
    disk_state = _field(row, "disk_state", str)
    tls = None
    if tls_mode:
        expiring_names = None if expiring is None else tuple(map(str, expiring))
        expired_names = None if expired is None else tuple(map(str, expired))
        tls = TlsState(tls_mode, own_days, ca_days, public_days, expiring_names, expired_names)
    return Announcement(
        node=node,
        disk_health=DiskHealth(disk_state, _field(row, "disk_path", str) or "its volume") if disk_state else None,
        instance="",
        # `/status` has no such field, and a disk counts as lost only if its own supervisor announces that.
        disk=DiskKind.DATA,
        broker=BrokerPhase.DOWN if is_running is False and not is_silent else BrokerPhase.READY,
        answers=False if is_silent else is_running or None,
        version=_field(row, "version", str),
        mutual=_field(row, "mutual", bool),
        management=_field(row, "management", str),
        http=_field(row, "http", str),
        state=_field(row, "state", str) or "",
        held=read_hold(held, _field(row, "held_kind", str), _held_parts(row)) if held else None,
        tls=tls,
        logins=_logins(row),
        links=_links(row),
        reaches=None if reached is None else tuple(map(str, reached)),
        drained=row.get("state") == "drained",
    )


def _held_parts(row: Mapping[str, Any]) -> tuple[RemarkPart, ...] | None:
    try:
        return fields.remark_parts(row.get("held_parts"))
    except fields.Malformed:
        return None


def _logins(row: Mapping[str, Any]) -> tuple[LoginCheck, ...] | None:
    try:
        return fields.login_checks(row.get("logins"))
    except fields.Malformed:
        return None


def _links(row: Mapping[str, Any]) -> LinkFindings | None:
    try:
        findings: LinkFindings = fields.link_findings(row.get("links"))
    except fields.Malformed:  # there are none
        return None
    return findings


def _rows(document: object) -> list[dict[str, Any]]:
    """Return the members' rows of a `/status` document."""
    return [row for row in _field(document, "members", list) or () if isinstance(row, dict)]


def _field(document: object, name: str, kind: type[T]) -> T | None:
    """Return the field `name` of a JSON object, or None if it is missing or not of the type `kind`."""
    value = document.get(name) if isinstance(document, dict) else None
    return value if isinstance(value, kind) else None
