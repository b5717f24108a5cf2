"""Checks that clients can log in to this member's own broker, on at most one AMQP and one AMQPS listener.

The broker itself is asked where it listens, since any of its configuration files may move a listener. It is also asked
for its password hashes, and only a matching password is tried. So a password that is being rotated or was changed by
hand causes no failed login, and a denial is always the fault of the configuration.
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

from rmqcluster.base.config.settings import Rights, Secret, Settings, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.base.timed_http import resolved
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords, password_hash
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, LoginResult, log_in
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.http import LOOPBACK
from rmqcluster.cluster.core.logins import AMQP, AMQPS, LoginCheck, LoginOutcome
from rmqcluster.errors import CommandFailed

FACTS_SECONDS = 20.0
RESOLVE_SECONDS = 3.0
# How long a denied application account is not tried again. Retrying sooner would raise the warning about refused
# logins.
DENIED_PAUSE_SECONDS = 600.0
_FACTS = Modules("rmqcluster_login_facts")


@dataclass(frozen=True, slots=True)
class _Listener:
    name: str  # AMQP or AMQPS
    host: str = ""
    port: int = 0
    is_moved: bool = False  # its port is not the one in our settings
    settled: LoginResult | None = None  # the result, if it is known without trying a login


@dataclass(frozen=True, slots=True)
class _Target:
    """The listeners to check, and the accounts to log in with."""

    listeners: tuple[_Listener, ...]
    # Tried in every check. If possible it is the monitoring account, which has no connection limit.
    regular: LoginAccount | None = None
    application: LoginAccount | None = None


class LoginChecker:
    """Runs a supervisor's login checks. `read_json` evaluates an Erlang expression on its broker."""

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
        # When the application's login may be tried again, by listener, account and outcome of the regular login.
        self._denied: dict[tuple[str, LoginAccount, LoginOutcome], float] = {}

    def check(self, is_thorough: bool) -> tuple[LoginCheck, ...]:
        """Log in on each of the chosen listeners, and return the results.

        A thorough check first asks the broker again for its listeners and accounts, and also logs in as an application.
        """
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
        """Log in with the regular account, and after a denial or a thorough check's success also as an application.

        The second login shows whether the broker denies all accounts or only some. Once it has been denied, it is
        assumed to stay so for DENIED_PAUSE_SECONDS, and is not tried.
        """
        tls = self._tls.current() if listener.name == AMQPS else None
        address = LoginAddress(listener.host, listener.port, tls, self._settings.host)
        regular_result = self._attempt(address, target.regular)
        is_denied = regular_result.outcome is LoginOutcome.DENIED
        tries_application = is_denied or (is_thorough and regular_result.outcome is LoginOutcome.ACCEPTED)
        if target.application in (None, target.regular) or not tries_application:
            return regular_result
        assert target.application is not None
        denial_key = (listener.name, target.application, regular_result.outcome)
        if self._monotonic() >= self._denied.get(denial_key, float("-inf")):
            application_result = self._attempt(address, target.application)
            if application_result.outcome is not LoginOutcome.DENIED:
                # If the regular login worked, an application that has reached its own connection limit is no
                # fault of the member.
                return application_result if is_denied else regular_result
            self._denied[denial_key] = self._monotonic() + DENIED_PAUSE_SECONDS
        return regular_result if is_denied else LoginResult(LoginOutcome.APPLICATION_DENIED)

    def _read_target(self) -> _Target:
        """Ask the broker for its listeners and accounts, and choose which to use. Raises CommandFailed."""
        settings = self._settings
        names = [MONITOR_USER, *(account.name for account in settings.known_accounts)]
        facts = self._read_json(_FACTS.call("read", as_json(names)), deadline_seconds=FACTS_SECONDS)
        if facts["is_drained"]:
            return _Target((_Listener(AMQP, settled=LoginResult(LoginOutcome.UNKNOWN, "the member is drained")),))
        stored = facts["accounts"]
        # not provisioned yet, so no client may connect
        if stored.get(MONITOR_USER, {}).get("vhosts") == [FOUNDING_VHOST]:
            return _Target((_Listener(AMQP, settled=LoginResult(LoginOutcome.NO_ACCOUNT)),))
        monitor = self._usable(MONITOR_USER, monitor_passwords(settings), stored)
        application = self._application(stored, facts["loopback_users"])
        return _Target(_listeners(settings, facts), monitor or application, application)

    def _application(self, stored: Mapping[str, Any], loopback_users: list[str]) -> LoginAccount | None:
        """Choose the usable account that is likeliest to be denied, or None.

        One that may connect only over loopback comes first, and then an application's. The administrator is left out,
        because that account may be restricted on purpose.
        """
        accounts = [account for account in self._settings.known_accounts if account.rights is not Rights.ADMINISTRATOR]
        accounts.sort(
            key=lambda account: (account.name not in loopback_users, account.rights is not Rights.APPLICATION)
        )
        for account in accounts:
            if usable := self._usable(account.name, [account.password], stored):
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
    """Choose one AMQP and one AMQPS listener to check, preferring the usual port and a non-loopback address.

    One that the broker lacks is reported as disabled if RMQCLUSTER_TLS calls for it, and is left out otherwise.
    """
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
    """Choose the address at which to try a listener that is `bound` to this one.

    A listener on loopback is tried at the member's own address, since that is where clients look for it.
    """
    if bound in ("", "auto", "0.0.0.0", "::"):  # noqa: S104 - compared, not bound
        return own_address or LOOPBACK
    return own_address if own_address and _is_loopback(bound) else bound


def _own_address(host: str) -> str:
    """Resolve the member's host name to a non-loopback address of this machine, preferring IPv4, or return "".

    Binding to the address proves that it is local, so no password is sent to another host.
    """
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
    """Build the TLS context for a login. Like applications, it offers no client certificate.

    Without our CA the broker is not verified: a certificate that the operator set up by hand may have any name and
    issuer.
    """
    if files.ca is not None:
        return client_context(files)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
