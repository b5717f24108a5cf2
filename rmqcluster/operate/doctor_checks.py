"""The general checks of `doctor`: settings, files, Redis, members, ports and a client's round trip.

Each check takes a bounded time, and yields findings. A finding that something is wrong usually comes with its fix. The
checks of queues, accounts and the management API are in the other `doctor_*` modules.
"""

import os
import platform
import socket
import stat
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import StrEnum

from rmqcluster.base.commands import STATUS
from rmqcluster.base.config import parse
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.reserve import raise_limit
from rmqcluster.base.timed_http import resolved
from rmqcluster.broker.admin.amqp_login import LoginAddress, log_in
from rmqcluster.broker.conf import distribution, operator_files, review
from rmqcluster.broker.conf.decided_keys import sift
from rmqcluster.broker.conf.endpoints import amqps_context, amqps_port, management_endpoint
from rmqcluster.broker.definitions import reading as definitions
from rmqcluster.broker.definitions.desired import admitted, vhosts
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.logins import AMQP, AMQPS, UNTESTABLE, LoginCheck
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.queues import temporary
from rmqcluster.cluster.core.versions import can_run_janitor
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.warnings import gap_line, gaps, omitted_line, since_words, total
from rmqcluster.cluster.store.facts import ServerFacts
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.cluster.store.trouble import CLUSTER_MODE_FIX
from rmqcluster.errors import ConfigurationError, StoreRefused, StoreUnavailable
from rmqcluster.operate.status_sources import NoAnswer, fetch

RESOLVE_SECONDS = 3.0
CONNECT_SECONDS = 1.0
LATENCY_SECONDS_MAX = 0.1
CLOCK_SECONDS_MAX = 2.0


class Level(StrEnum):
    OK = "ok"
    WARN = "warn"  # it works, but is unwise
    WRONG = "wrong"
    UNKNOWN = "unknown"  # could not be checked


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of `doctor`: the topic, how bad it is, what was found, and what to do."""

    about: str
    level: Level
    found: str
    fix: str = ""


def configuration(settings: Settings) -> Iterator[Finding]:
    """Report the warnings about the settings, and the most important settings."""
    for warning in settings.warnings:
        yield Finding("configuration", Level.WARN, warning)
    yield Finding(
        "configuration",
        Level.OK,
        f"size {settings.policy.size}, heartbeat {settings.policy.heartbeat_seconds:g} s, "
        f"TTL {settings.policy.ttl_seconds:g} s, prefix {settings.prefix}",
    )


def broker_files(settings: Settings) -> Iterator[Finding]:
    """Check the broker's configuration files for what the supervisor would leave out or refuse.

    Unless the files are refused, it also raises this process's limit of open files, and warns if that stays too low. If
    the cluster accepts only TLS, it says which arguments `rabbitmqctl` needs.
    """
    try:
        _, warnings = sift(settings.paths)
        if settings.paths.enabled_plugins.exists():  # a member's files are here, and so is RabbitMQ
            operator_files.check(settings, find_scripts(os.environ, settings.rabbitmq_dir))
            review.check_tls(settings, None)
    except ConfigurationError as error:
        yield from (Finding("broker files", Level.WRONG, line) for line in str(error).splitlines())
        return
    yield from (Finding("broker files", Level.WARN, warning) for warning in warnings)
    yield from (Finding("descriptors", Level.WARN, warning) for warning in raise_limit())
    if settings.tls.is_only:
        hint = f'takes {distribution.TOOL_ARGUMENTS}="{distribution.tool_arguments(settings.tls)}"'
        yield Finding("rabbitmqctl", Level.OK, hint)


def redis_server(store: RedisStore, settings: Settings) -> Iterator[Finding]:
    """Check Redis' role, commands, eviction, password, persistence, latency and clock, if it can be reached."""
    address = settings.redis.address
    try:
        facts = store.ping_facts()
    except StoreRefused as error:
        yield _unusable("redis", error)
        return
    except StoreUnavailable as error:
        fix = "start Redis, or fix REDIS_HOST, REDIS_PORT or REDIS_URL; running brokers need nothing"
        yield Finding("redis", Level.WRONG, str(error), fix)
        return
    yield Finding("redis", Level.OK, f"{address} answers, version {shown(facts.version)}")
    if facts.role != "master":
        fix = "point REDIS_HOST at the master, or use Sentinel in REDIS_URL"
        yield Finding(
            "redis role", Level.WRONG, f"{address} is not a master ({shown(facts.role)}): it accepts no writes", fix
        )
    else:
        yield from _commands(store, facts)
    yield _eviction(facts.eviction_policy)
    if facts.asks_password is False:
        fix = "set requirepass or ACL users in Redis, and REDIS_PASS_FILE here"
        yield Finding("redis auth", Level.WARN, "accepts connections without a password", fix)
    else:
        is_known = facts.asks_password is True
        text = "asks for a password" if is_known else "could not be determined"
        yield Finding("redis auth", Level.OK if is_known else Level.UNKNOWN, text)
    yield _persistence(facts)
    yield _bounded("redis latency", facts.reply_seconds, LATENCY_SECONDS_MAX, "move Redis closer, or reduce its load")
    offset = abs(facts.clock_offset_seconds)
    yield _bounded(
        "clock", offset, CLOCK_SECONDS_MAX, "run NTP here and on Redis' host; only displayed times are affected"
    )


def _commands(store: RedisStore, facts: ServerFacts) -> Iterator[Finding]:
    """Check that Redis permits the commands that rmqcluster uses, and is not in cluster mode."""
    try:
        store.try_commands()
    except StoreUnavailable as error:
        yield _unusable("redis commands", error)
        return
    if facts.is_in_cluster_mode:
        risk = "cluster mode works only as long as this one server has all slots"
        yield Finding("redis mode", Level.WARN, risk, CLUSTER_MODE_FIX)


def _unusable(about: str, error: StoreUnavailable) -> Finding:
    """Turn an error of Redis into a finding, without repeating the fix in its text."""
    fix = error.fix or "fix REDIS_USER and REDIS_PASS, or the ACL of that user"
    return Finding(about, Level.WRONG, str(error).removesuffix(f"; {fix}"), fix)


def _eviction(policy: str | None) -> Finding:
    if policy is None:
        return Finding("redis eviction", Level.UNKNOWN, "Redis does not report its maxmemory-policy")
    if policy == "noeviction":
        return Finding("redis eviction", Level.OK, "noeviction")
    text = f"maxmemory-policy {shown(policy)} can evict the coordination keys"
    return Finding("redis eviction", Level.WRONG, text, "set maxmemory-policy noeviction in Redis' configuration")


def _persistence(facts: ServerFacts) -> Finding:
    if facts.save_failed:
        fix = "see Redis' log: often its disk is full or its directory not writable"
        return Finding("redis persistence", Level.WARN, "the last save or append failed", fix)
    if facts.appends is None:
        return Finding("redis persistence", Level.UNKNOWN, "Redis does not report it")
    text = "append-only file" if facts.appends else "no append-only file; lost keys are rebuilt from the brokers"
    return Finding("redis persistence", Level.OK, text)


def _bounded(about: str, seconds: float, limit: float, fix: str) -> Finding:
    """Report a measured time, as a warning if it exceeds `limit`."""
    if seconds <= limit:
        return Finding(about, Level.OK, f"{seconds * 1000:.0f} ms")
    return Finding(about, Level.WARN, f"{seconds * 1000:.0f} ms, more than {limit * 1000:.0f} ms", fix)


def cluster(status: Status) -> Iterator[Finding]:
    """Report the problems and notes of `status`, so that both commands recognise the same states."""
    # it is normal that there is no cluster before the first start
    level = Level.WRONG if status.cluster_id else Level.WARN
    yield from (Finding("cluster", level, reason, fix) for reason, fix in status.findings)
    remedies = dict(status.warning_notes)
    yield from (Finding("cluster", Level.WARN, note.removeprefix("WARN "), fix) for note, fix in remedies.items())
    yield from (Finding("cluster", Level.OK, note) for note in status.notes if note not in remedies)


def workload(report: WorkloadReport | None) -> Iterator[Finding]:
    """Report the warnings about applications. No finding is WRONG, because such warnings change no exit code."""
    for warning in report.warnings if report else ():
        text = f"{warning.kind}, {since_words(warning)}: {warning.text} {warning.culprit}".rstrip()
        yield Finding("workload", Level.WARN, text, f"see its remedy: {STATUS}")
    if report and report.omitted:
        yield Finding("workload", Level.WARN, omitted_line(report))
    yield from (Finding("workload", Level.UNKNOWN, gap_line(gap)) for gap in gaps(report))
    if total(report) == 0:
        yield Finding("workload", Level.OK, "no warnings")


def peers(view: StoreView | None, settings: Settings) -> Iterator[Finding]:
    """Check that the members' names resolve here, and that their cookies and versions agree.

    In a cluster of several members, it also warns of a RabbitMQ version that can confirm a message too early.
    """
    if view is None:
        yield Finding("peers", Level.UNKNOWN, "Redis does not list them")
        return
    names = sorted(view.members | set(view.announcements) | {settings.node})
    hosts = sorted({name.partition("@")[2] for name in names} - {""})
    with ThreadPoolExecutor(min(16, len(hosts) or 1)) as pool:
        addresses = dict(zip(hosts, pool.map(_resolve, hosts), strict=True))
    for host, address in addresses.items():
        if address is None:
            fix = "fix DNS: same network, same name? Swarm publishes a task's name once it is healthy"
            yield Finding("dns", Level.WRONG, f"{shown(host)} does not resolve here", fix)
        else:
            yield Finding("dns", Level.OK, f"{shown(host)} is {shown(address)}")
    announcements = view.announcements.values()
    if view.strangers or view.record_is_foreign:
        fix = "give every node the same RABBITMQ_ERLANG_COOKIE and restart those that differ"
        yield Finding("cookie", Level.WRONG, "not the same on all members and here", fix)
    versions = sorted({announcement.version for announcement in announcements if announcement.version})
    if versions:
        level = Level.OK if len(versions) == 1 else Level.WARN
        fix = "" if level is Level.OK else "finish the upgrade: mixed versions are only supported during one"
        yield Finding("rabbitmq", level, f"members run {', '.join(map(shown, versions))}", fix)


def temporary_queues(view: StoreView | None, settings: Settings) -> Iterator[Finding]:
    """Suggest the setting that removes an unreachable member's temporary queues, as new clusters have it.

    This applies only while the operator has not chosen a value, and only to a cluster of several members with a
    RabbitMQ version on which those queues can be removed.
    """
    announced = view.announcements.values() if view is not None else ()
    is_concerned = settings.policy.size > 1 and any(can_run_janitor(announcement.version) for announcement in announced)
    if is_concerned and settings.remove_temporary_queues is None:
        fix = (
            f"set {temporary.SETTING}=unreachable on all members; one that is only cut off then loses its exclusive "
            "queues, and the transient ones that clients need meanwhile. To keep them all, set it to exited"
        )
        yield Finding("temporary queues", Level.WARN, "those of a lost host block clients until it returns", fix)


def _resolve(host: str) -> str | None:
    """Return the host's address, or None if it does not resolve within RESOLVE_SECONDS."""
    try:
        return resolved(host, 0, RESOLVE_SECONDS)[0][0]
    except OSError:
        return None


def cookie_file(settings: Settings) -> Iterator[Finding]:
    """Check that `.erlang.cookie` is private to its owner, and holds the cookie that the broker should have."""
    path = settings.paths.home / ".erlang.cookie"
    if not settings.cookie:
        yield Finding("cookie file", Level.UNKNOWN, "RABBITMQ_ERLANG_COOKIE is not set here")
        return
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        content = path.read_text("utf-8").strip()
    except FileNotFoundError:
        yield Finding("cookie file", Level.OK, f"{path} does not exist yet; the supervisor writes it")
        return
    except (OSError, UnicodeDecodeError) as error:
        yield Finding("cookie file", Level.UNKNOWN, f"{path} cannot be read: {error}", "run this as the broker's user")
        return
    if mode & 0o077:
        yield Finding("cookie file", Level.WRONG, f"{path} has mode {mode:04o}", f"chmod 600 {path}")
    elif content != (keyring(settings).own or settings.cookie).value:
        fix = "give the node its old cookie, or remove the file while its broker is stopped"
        yield Finding("cookie file", Level.WRONG, f"{path} is not RABBITMQ_ERLANG_COOKIE", fix)
    else:
        yield Finding("cookie file", Level.OK, f"{path}, mode {mode:04o}")


def ports(settings: Settings) -> Iterator[Finding]:
    """Check the member's ports on this machine.

    If a supervisor answers here, the ports in use are taken to be its own. Otherwise another process has them, which is
    a warning. The port of epmd, which Erlang nodes share, is only reported.
    """
    try:
        fetch(f"127.0.0.1:{settings.http_port}", "/livez")
        has_supervisor = True
    except NoAnswer:
        has_supervisor = False
    ports_by_name = {"supervisor": settings.http_port, "amqp": amqps_port(settings) or settings.amqp_port}
    ports_by_name["management"] = management_endpoint(settings).port
    for name, port in ports_by_name.items():
        answers = _answers(port)
        if answers and not has_supervisor:
            fix = f"stop the process that listens on {port}, or choose another port"
            yield Finding(f"port {name}", Level.WARN, f"{port} is taken, and no supervisor runs here", fix)
        else:
            yield Finding(f"port {name}", Level.OK, f"{port} {'answers' if answers else 'is free'}")
    epmd = settings.epmd_port
    yield Finding("port epmd", Level.OK, f"{epmd} {'answers' if _answers(epmd) else 'is free'}")


def _answers(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), CONNECT_SECONDS).close()
    except OSError:
        return False
    return True


def client(settings: Settings, name: str | None, at: str | None) -> Iterator[Finding]:
    """Check that an application can work, by sending one confirmed message through a queue and back.

    `name` is the account, by default the first in the settings. `at` is "host:port", by default this machine's broker.
    """
    from rmqcluster.client.round_trip import CONNECT, ClientFailed, RoundTrip  # few commands need pika

    account = next((candidate for candidate in settings.known_accounts if name in (None, candidate.name)), None)
    if account is None:
        fix = "give MQ_ADMIN_USER and MQ_ADMIN_PASS, as the members have them"
        yield Finding("client", Level.WRONG, f"no password of {shown(name or 'any account')} is configured here", fix)
        return
    tls_port = amqps_port(settings)
    try:
        host, port = parse.address(
            at or (f"{settings.host}:{tls_port}" if tls_port else f"127.0.0.1:{settings.amqp_port}")
        )
    except ValueError as allowed:
        yield Finding("client", Level.WRONG, f"{shown(str(at))} is not an address", f"use {allowed}")
        return
    vhost_names = vhosts(
        operator_files.completed(definitions.load(settings.paths.definitions, settings.vhost), settings)
    )
    vhost = next(
        (candidate for candidate in vhost_names if account in admitted(settings.accounts, candidate)),
        account.vhost or vhost_names[0],
    )
    if name and account.vhost:
        vhost = account.vhost  # the one in this application's URL
    over_tls = tls_port is not None or (settings.tls.is_on and port == settings.tls.amqp_port)
    login = f"{account.name} at {host}:{port}{' over TLS' * over_tls}, virtual host {shown(vhost)}"
    try:
        tls = amqps_context(settings) if over_tls else None
        RoundTrip(host, port, vhost, account, tls).check()
    except OSError as error:
        yield Finding("client", Level.WRONG, f"{login}: {error}", "correct RMQCLUSTER_TLS_CA, _CERT and _KEY")
    except ClientFailed as error:
        if error.step == CONNECT and (reason := _why_no_password(LoginAddress(host, port, tls))):
            fix = "send a message with one of your own clients, which can log in as the broker demands"
            yield Finding("client", Level.UNKNOWN, f"{login}: the broker answers. {reason}", fix)
        else:
            yield Finding("client", Level.WRONG, f"{login}: {shown(str(error))}", error.fix)
    else:
        yield Finding("client", Level.OK, f"{login}: a confirmed message went through a quorum queue and came back")


def _why_no_password(address: LoginAddress) -> str:
    """Say why the listener at this address rules out a login by password alone, or return "" if nothing shows that."""
    outcome = log_in(address, None).outcome
    return LoginCheck(outcome, AMQPS if address.tls else AMQP).finding if outcome in UNTESTABLE else ""


def versions(settings: Settings, *, local_broker: bool) -> Iterator[Finding]:
    """Report the version of Python and, with `local_broker`, that of the RabbitMQ on this machine."""
    yield Finding("python", Level.OK, platform.python_version())
    if not local_broker:
        return
    try:
        version = find_scripts(os.environ, settings.rabbitmq_dir).version
    except ConfigurationError as error:
        yield Finding("rabbitmq here", Level.UNKNOWN, str(error))
        return
    yield Finding("rabbitmq here", Level.OK, version or "installed, version unknown")
