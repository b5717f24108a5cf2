"""Logs in to this member's own broker, on each of its AMQP listeners.

The broker says where it listens, since any of its files may move a listener. It also says which passwords it stores,
so a password that is being rotated or was changed by hand is never tried, and a denial is the configuration's fault.
"""

import base64
import ipaddress
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.config.secrets import spellings
from rmqcluster.base.config.settings import Rights, Secret, Settings, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.base.timed_http import resolved
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords, password_hash
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, LoginResult, log_in
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.broker.http import LOOPBACK
from rmqcluster.cluster.core.logins import AMQP, AMQPS, LoginCheck, LoginOutcome
from rmqcluster.errors import CommandFailed

FACTS_SECONDS = 20.0
RESOLVE_SECONDS = 3.0
# Before a denied application's account is tried again. Sooner would raise the warning about refused logins.
DENIED_PAUSE_SECONDS = 600.0
_FACTS = function("node/login_facts")


@dataclass(frozen=True, slots=True)
class _Listener:
    name: str
    host: str = ""
    port: int = 0
    is_moved: bool = False
    settled: LoginResult | None = None  # if the configuration tells the result


@dataclass(frozen=True, slots=True)
class _Target:
    listeners: tuple[_Listener, ...]
    regular: LoginAccount | None = None  # the monitoring account, if it can be used: it has no connection limit
    application: LoginAccount | None = None


class LoginChecker:
    def __init__(
        self,
        settings: Settings,
        read_json: Callable[..., Any],
        attempt: Callable[[LoginAddress, LoginAccount | None], LoginResult] = log_in,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._read_json = read_json
        self._attempt = attempt
        self._monotonic = monotonic
        self._tls = ReloadingContext(_context, TlsSettings(ca=settings.tls.ca if settings.tls.is_on else None))
        self._target: _Target | None = None
        self._denied: dict[tuple[str, LoginAccount, LoginOutcome], float] = {}  # until when each denial stands

    def check(self, is_thorough: bool) -> tuple[LoginCheck, ...]:
        """Log in once on each listener. A thorough check asks the broker first, and adds an application's login."""
        try:
            if is_thorough or self._target is None:
                self._target = self._read_target()
            target = self._target
            return tuple(self._check(listener, target, is_thorough) for listener in target.listeners)
        except CommandFailed:
            return (LoginCheck(LoginOutcome.UNKNOWN, detail="the broker did not say where it listens"),)
        except OSError:
            return (LoginCheck(LoginOutcome.UNKNOWN, detail="the file of the CA cannot be read"),)

    def _check(self, listener: _Listener, target: _Target, is_thorough: bool) -> LoginCheck:
        result = listener.settled or self._log_in(listener, target, is_thorough)
        return LoginCheck(result.outcome, listener.name, listener.port, listener.is_moved, result.detail)

    def _log_in(self, listener: _Listener, target: _Target, is_thorough: bool) -> LoginResult:
        tls = self._tls.current() if listener.name == AMQPS else None
        address = LoginAddress(listener.host, listener.port, tls, self._settings.host)
        regular = self._attempt(address, target.regular)
        is_denied = regular.outcome is LoginOutcome.DENIED
        is_due = is_denied or (is_thorough and regular.outcome is LoginOutcome.ACCEPTED)
        if target.application in (None, target.regular) or not is_due:
            return regular
        assert target.application is not None
        denial = (listener.name, target.application, regular.outcome)
        if self._monotonic() >= self._denied.get(denial, float("-inf")):
            application = self._attempt(address, target.application)
            if application.outcome is not LoginOutcome.DENIED:
                return application if is_denied else regular  # its own connection limit is no fault of the member
            self._denied[denial] = self._monotonic() + DENIED_PAUSE_SECONDS
        return regular if is_denied else LoginResult(LoginOutcome.APPLICATION_DENIED)

    def _read_target(self) -> _Target:
        """Raises CommandFailed."""
        settings = self._settings
        names = [MONITOR_USER, *(account.name for account in settings.known_accounts)]
        facts = self._read_json(json_call(_FACTS, as_json(names)), deadline_seconds=FACTS_SECONDS)
        if facts["is_drained"]:
            return _Target((_Listener(AMQP, settled=LoginResult(LoginOutcome.UNKNOWN, "the member is drained")),))
        stored = facts["accounts"]
        if stored.get(MONITOR_USER, {}).get("vhosts") == [FOUNDING_VHOST]:  # no client may connect yet
            return _Target((_Listener(AMQP, settled=LoginResult(LoginOutcome.NO_ACCOUNT)),))
        monitor = self._usable(MONITOR_USER, monitor_passwords(settings), stored)
        application = self._application(stored, facts["loopback_users"])
        return _Target(_listeners(settings, facts), monitor or application, application)

    def _application(self, stored: Mapping[str, Any], loopback_users: list[str]) -> LoginAccount | None:
        """Choose the account that is likeliest to be denied. The administrator's may be restricted on purpose."""
        accounts = [account for account in self._settings.known_accounts if account.rights is not Rights.ADMINISTRATOR]
        accounts.sort(
            key=lambda account: (account.name not in loopback_users, account.rights is not Rights.APPLICATION)
        )
        for account in accounts:
            if usable := self._usable(account.name, map(Secret, spellings(account.password.value)), stored):
                return usable
        return None

    def _usable(self, name: str, passwords: Iterable[Secret], stored: Mapping[str, Any]) -> LoginAccount | None:
        """Return the account if the broker stores one of these passwords, and admits it to a running virtual host."""
        row = stored.get(name)
        vhosts = sorted(set(row["vhosts"]) - {FOUNDING_VHOST}) if row else []
        if not row or not vhosts:
            return None
        vhost = self._settings.vhost if self._settings.vhost in vhosts else vhosts[0]
        salt = base64.b64decode(row["hash"])[:4]
        matching = (password for password in passwords if password_hash(password, salt) == row["hash"])
        return next((LoginAccount(name, password, vhost) for password in matching), None)


def _listeners(settings: Settings, facts: Mapping[str, Any]) -> tuple[_Listener, ...]:
    """List one for AMQP and one for AMQPS, as far as the broker has them or RMQCLUSTER_TLS calls for them."""
    if not (facts[AMQP] or facts[AMQPS]):
        return (_Listener(AMQP, settled=LoginResult(LoginOutcome.CLOSED, "no AMQP listener is configured")),)
    kinds = ((AMQP, settings.amqp_port, not settings.tls.is_only), (AMQPS, settings.tls.amqp_port, settings.tls.is_on))
    own_address = _own_address(settings.host)
    listeners = []
    for name, usual_port, is_expected in kinds:
        if not facts[name]:
            listeners += [_Listener(name, settled=LoginResult(LoginOutcome.DISABLED))] if is_expected else []
            continue
        bound, port = min(facts[name], key=lambda pair: (pair[1] != usual_port, _is_loopback(pair[0])))
        needs_certificate = name == AMQPS and facts["demands_certificate"]
        settled = LoginResult(LoginOutcome.NEEDS_CERTIFICATE) if needs_certificate else None
        listeners.append(_Listener(name, _host(bound, own_address), port, port != usual_port, settled))
    return tuple(listeners)


def _host(bound: str, own_address: str) -> str:
    """Choose where to connect. A listener on loopback is tried at the member's name, where clients look for it."""
    if bound in ("", "auto", "0.0.0.0", "::"):  # noqa: S104 - compared, not bound
        return own_address or LOOPBACK
    return own_address if own_address and _is_loopback(bound) else bound


def _own_address(host: str) -> str:
    """Find an address of the member's name that is this machine's, and not loopback: no password may leave it."""
    try:
        addresses = [address for address, _ in resolved(host, 0, RESOLVE_SECONDS) if not _is_loopback(address)]
    except OSError:
        return ""
    for address in sorted(addresses, key=lambda text: ":" in text):
        with suppress(OSError), socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
            return address
    return ""


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _context(files: TlsSettings) -> ssl.SSLContext:
    """Offer no certificate, as applications do. One that the operator set up by hand may have any name and issuer."""
    if files.ca is not None:
        return client_context(files)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
