"""Reads everything that a status needs: Redis first; supervisors and brokers directly where Redis is silent.

Without Redis the local supervisor (or the demo's) is asked, and those that it names. Every request is bounded
in time and size; what does not answer stays unknown.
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

from rmqcluster.base.commands import DEMO
from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.certificates import TlsState
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView, View
from rmqcluster.cluster.core.records import FROZEN, UNRESPONSIVE, Past
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.status.history import EVENTS_READ, read_past
from rmqcluster.cluster.status.model import ProxyCount, Sources, Status
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.store import fields
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.errors import BrokerUnavailable, RmqclusterError, StoreUnavailable
from rmqcluster.operate.session import Session
from rmqcluster.supervisor.api.document import FROM_MONITOR
from rmqcluster.supervisor.api.task_health import as_deployed, read_task_health

ANSWER_SECONDS = 2.0
ANSWER_BYTES_MAX = 1024 * 1024
ADDRESSES_MAX = 16  # how many are asked directly
T = TypeVar("T")
SCHEDULER_SECONDS = ANSWER_SECONDS  # its released name
Trouble = tuple[str, str]  # why Redis is not heard, and the fix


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
) -> Status:
    """One reading of the cluster, and with `stack` of its tasks, unless given. Raises ConfigurationError only."""
    sources = read_sources(session)
    if tasks or stack:
        health = as_deployed(tasks or read_tasks(session), session.settings.scheduler, sources.store)
        sources = replace(sources, tasks=health)
    if session.demo and not state.load(default_directory()).redis.is_up:
        sources = replace(sources, store_fix=f"start it: {DEMO}")
    sources = replace(sources, stopped_services=stopped_services, has_unloaded_project=has_unloaded_project)
    return summarise(replace(sources, swarm_error=swarm_error, proxies=proxies, start_commands=session.start_commands))


def tasks_lost_at(scheduler: tuple[str, int] | None) -> str:
    """When PostgreSQL started empty, by a scheduler: a member has no password. "" claims nothing."""
    return read_task_health(scheduler, {}).lost_at


def read_tasks(session: Session) -> TaskHealth:
    return read_task_health(session.settings.scheduler, {} if session.demo else os.environ)


def read_sources(session: Session) -> Sources:
    """What `read_status` summarises, without PostgreSQL."""
    return _read(session, partial(_directly, session, session.supervisors, session.brokers))


def read_status_again(session: Session, seen: Mapping[str, str | None]) -> Status:
    """The same for a process without a broker, which remembers the members: node name -> its supervisor's address.

    These addresses came from Redis, so no broker is asked: that would send a password there.
    """

    def directly(store: StoreView | None, trouble: Trouble) -> Sources:
        known = {address: node for node, address in seen.items() if address} or session.supervisors
        sources = _directly(session, known, {}, store, trouble)
        return replace(sources, named=sources.named.union(seen))

    tasks = read_tasks(session)
    return summarise(replace(_read(session, directly), tasks=tasks))


def _read(session: Session, directly: Callable[[StoreView | None, Trouble], Sources]) -> Sources:
    started_at = time.monotonic()
    try:
        store: StoreView | None = session.store.snapshot()
        trouble = ("", "")
    except StoreUnavailable as error:
        store, trouble = None, (str(error), error.fix)
    if store is not None and any(said.view for said in store.announcements.values()):
        return _from_store(session, store, started_at)
    return directly(store, trouble)


def _from_store(session: Session, store: StoreView, started_at: float) -> Sources:
    """Redis holds what the brokers see; the history adds since when."""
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
    """None if there is no report, or Redis cannot be read."""
    return read_workload_with_age(session)[0]


def read_workload_with_age(session: Session) -> tuple[WorkloadReport | None, float]:
    """The age is in seconds, and 0 without a report."""
    try:
        stored = session.store.read_workload()
    except StoreUnavailable:
        stored = None
    if stored is None:
        return None, 0.0
    report, age_seconds = stored
    return report.aged(age_seconds), age_seconds


def _past(session: Session) -> Past:
    """The summary of the history; empty if it cannot be read."""
    try:
        events = session.store.recent_events(EVENTS_READ)
    except StoreUnavailable:
        return Past()
    return read_past(events, datetime.now(UTC).timestamp())


def _directly(
    session: Session, known: dict[str, str], brokers: Mapping[str, str], store: StoreView | None, trouble: Trouble
) -> Sources:
    """Redis is silent, or holds no broker's view: ask all that can be found.

    A Redis that can be read but not written is out of date: the supervisors know more.
    """
    settings = session.settings
    if store is not None and not session.demo:
        known = {f"{node.partition('@')[2]}:{settings.http_port}": node for node in store.members} | known
    documents = ask_supervisors(known)
    refusals = [_redis_trouble(document) for document in documents.values()]
    if refusals and all(why for why, _ in refusals):
        store, trouble = None, refusals[0]
    rows = [row for document in documents.values() for row in _rows(document)]
    redis = [_part(document, "redis", dict) for document in documents.values()]
    contacts = [seconds for one in redis if (seconds := _part(one, "last_contact_seconds", float)) is not None]
    ids = {str(document["cluster_id"]) for document in documents.values() if document.get("cluster_id")}
    reports = {node: report for node, document in documents.items() if (report := _report(node, document))}
    announcements = {**(store.announcements if store else {}), **reports}
    return Sources(
        policy=settings.policy,
        store=store,
        store_address=settings.redis.address,
        store_trouble=trouble[0],
        store_fix=trouble[1],
        is_plain_container=settings.setup.is_plain,
        last_contact_seconds=min(contacts, default=None),
        views=ask_brokers(settings, _without_unbooted(brokers, announcements)),
        reports=reports,
        management=brokers,
        named=frozenset(node for row in rows if (node := _part(row, "node", str))),
        cluster_id=ids.pop() if len(ids) == 1 else None,
        past=_past(session) if store is not None else Past(),
        workload=read_workload(session) if store is not None else None,
    )


def _without_unbooted(brokers: Mapping[str, str], announcements: Mapping[str, Announcement]) -> dict[str, str]:
    """Leave out the brokers that their supervisors report as down or starting.

    A booting broker opens its management port before it can list the members, and logs a crash when it is asked to.
    """
    unbooted = {node for node, said in announcements.items() if said.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING)}
    return {node: address for node, address in brokers.items() if node not in unbooted}


def _redis_trouble(document: Mapping[str, Any]) -> Trouble:
    why, fix = (_part(document.get("redis"), name, str) for name in ("trouble", "fix"))
    return older_releases.redis_trouble(_part(document, "reasons", list) or ()) if why is None else (why, fix or "")


def ask_supervisors(known: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Node name -> its /status, of those in `known` ("host:port" -> node) and of those that they name."""
    found: dict[str, dict[str, Any]] = {}
    asked: set[str] = set()
    wave = dict(known)
    while wave and len(asked) < ADDRESSES_MAX:
        asked |= set(wave)
        answers = _all_at_once(lambda address: parse_json(fetch(address, "/status")), wave)
        found |= {
            wave[address]: document
            for address, document in answers.items()
            if isinstance(document, dict) and FROM_MONITOR not in document
        }
        named = {
            address: node
            for document in answers.values()
            for row in _rows(document)
            if (address := _part(row, "http", str)) and (node := _part(row, "node", str))
        }
        wave = {address: node for address, node in named.items() if node not in found and address not in asked}
    return found


def ask_brokers(settings: Settings, addresses: Mapping[str, str]) -> dict[str, View]:
    """Whom each broker lists, of those that answer."""
    if not settings.cookie:
        return {}
    api = ManagementApi(settings)
    nodes = {address: node for node, address in addresses.items()}
    answers = _all_at_once(lambda address: api.peer_view(nodes[address], address), nodes)
    return {nodes[address]: view for address, view in answers.items()}


def fetch(address: str, path: str) -> str:
    """GET from a supervisor. Raises NoAnswer; an error status is an answer, too."""
    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise NoAnswer(f"{address!r} is not an address; it must be {allowed}") from None
    connection = TimedConnection(host, port, timeout=ANSWER_SECONDS)
    try:
        return ask(connection, "GET", path, most_bytes=ANSWER_BYTES_MAX)[1].decode("utf-8", "replace")
    except (OSError, http.client.HTTPException) as error:
        raise NoAnswer(f"the supervisor at {address} does not answer: {error}") from error


def _all_at_once(question: Callable[[str], T], addresses: Iterable[str]) -> dict[str, T]:
    """Ask all in parallel; one that fails is left out and stays unknown."""

    def one(address: str) -> tuple[str, T] | None:
        try:
            return address, question(address)
        except (NoAnswer, BrokerUnavailable, ValueError):
            return None

    asked = sorted(addresses)[:ADDRESSES_MAX]
    if not asked:
        return {}
    with ThreadPoolExecutor(len(asked)) as pool:
        return dict(answer for answer in pool.map(one, asked) if answer is not None)


def _report(node: str, document: Mapping[str, Any]) -> Announcement | None:
    """What a supervisor reports in its own row."""
    row = next((row for row in _rows(document) if row.get("node") == node), None)
    if row is None:
        return None
    mode = _part(row, "tls", str)
    expiring = _part(row, "expiring", list)
    own, ca, public = (_part(row, name, int) for name in ("certificate_days", "ca_days", "public_certificate_days"))
    runs, is_silent = _part(row, "running", bool), row.get("state") in (UNRESPONSIVE, FROZEN)
    held = _part(row, "held", str)
    disk_state = _part(row, "disk_state", str)
    return Announcement(
        node=node,
        disk_health=DiskHealth(disk_state, _part(row, "disk_path", str) or "its volume") if disk_state else None,
        instance="",
        disk=DiskKind.DATA,  # not reported; a disk only counts as lost when its own supervisor says so
        broker=BrokerPhase.DOWN if runs is False and not is_silent else BrokerPhase.READY,
        answers=False if is_silent else runs or None,
        version=_part(row, "version", str),
        mutual=_part(row, "mutual", bool),
        management=_part(row, "management", str),
        http=_part(row, "http", str),
        state=_part(row, "state", str) or "",
        held=older_releases.hold(held, _part(row, "held_kind", str)) if held else None,
        tls=TlsState(mode, own, ca, public, None if expiring is None else tuple(map(str, expiring))) if mode else None,
        logins=_logins(row),
    )


def _logins(row: Mapping[str, Any]) -> tuple[LoginCheck, ...] | None:
    try:
        return fields.login_checks(row.get("logins"))
    except fields.Malformed:  # an earlier release has none
        return None


def _rows(document: object) -> list[dict[str, Any]]:
    return [row for row in _part(document, "members", list) or () if isinstance(row, dict)]


def _part(document: object, name: str, kind: type[T]) -> T | None:
    """What an answer has there, if it is of that kind; else it is unknown."""
    found = document.get(name) if isinstance(document, dict) else None
    return found if isinstance(found, kind) else None
