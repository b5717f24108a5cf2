"""The results of the login check, in which a supervisor logs in to its own broker as a client would. Pure.

`broker/admin/login_check.py` makes the check. Its results are announced, and read by the status and by rollouts.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from enum import StrEnum

SETTING = "RMQCLUSTER_LOGIN_CHECK_SECONDS"
AMQP = "amqp"
AMQPS = "amqps"


class LoginOutcome(StrEnum):
    """How the check of one listener ended. `_WORDS` describes each outcome."""

    ACCEPTED = "accepted"
    # The listener works as far as it could be tested.
    FULL = "full"
    VHOST_DOWN = "vhost-down"
    NO_ACCOUNT = "no-account"
    # The listener works, but not for an application's account.
    APPLICATION_DENIED = "application-denied"
    # The configuration rules out a login with a password.
    DISABLED = "disabled"
    NEEDS_CERTIFICATE = "needs-certificate"
    NO_PASSWORDS = "no-passwords"
    # No client gets in.
    CLOSED = "closed"
    DROPPED = "dropped"
    TLS_FAILED = "tls-failed"
    DENIED = "denied"
    REFUSED = "refused"
    HANGS = "hangs"
    SILENT = "silent"
    # There is no result.
    PENDING = "pending"
    UNKNOWN = "unknown"


_WORDS: dict[str, str] = {
    LoginOutcome.ACCEPTED: "a login succeeds",
    LoginOutcome.FULL: "it accepts the password, but a connection limit is reached",
    LoginOutcome.VHOST_DOWN: "it accepts the password, but the virtual host is down",
    LoginOutcome.NO_ACCOUNT: "no login was tried, since the broker has no account with a password of the settings",
    LoginOutcome.APPLICATION_DENIED: "it denies an application's account although the password is right",
    LoginOutcome.DISABLED: "the configuration turns this listener off",
    LoginOutcome.NEEDS_CERTIFICATE: "it demands a client certificate, so no login was tried",
    LoginOutcome.NO_PASSWORDS: "it does not offer the mechanism PLAIN, so no login was tried",
    LoginOutcome.CLOSED: "it accepts no connection",
    LoginOutcome.DROPPED: "it closes a connection before the login is complete",
    LoginOutcome.TLS_FAILED: "the TLS handshake fails",
    LoginOutcome.DENIED: "it denies a login although the password is right",
    LoginOutcome.REFUSED: "it refuses the connection",
    LoginOutcome.HANGS: "new logins hang",
    LoginOutcome.SILENT: "new connections get no answer",
    LoginOutcome.PENDING: "no login was tried yet",
    LoginOutcome.UNKNOWN: "no login was tried",
}
WORKING = frozenset({LoginOutcome.ACCEPTED, LoginOutcome.FULL, LoginOutcome.VHOST_DOWN, LoginOutcome.NO_ACCOUNT})
UNTESTABLE = frozenset({LoginOutcome.DISABLED, LoginOutcome.NEEDS_CERTIFICATE, LoginOutcome.NO_PASSWORDS})
UNANSWERED = frozenset({LoginOutcome.HANGS, LoginOutcome.SILENT})
FAILURES = UNANSWERED | {
    LoginOutcome.CLOSED,
    LoginOutcome.DROPPED,
    LoginOutcome.TLS_FAILED,
    LoginOutcome.DENIED,
    LoginOutcome.REFUSED,
}


@dataclass(frozen=True, slots=True)
class LoginCheck:
    """The result of the login check for one listener.

    It names no account, because anybody who can reach the status page may read it.
    """

    outcome: str  # a `LoginOutcome`, or a value that only a later release knows
    listener: str = AMQP
    port: int = 0
    is_moved: bool = False  # the port is not the one in rmqcluster's settings
    detail: str = ""

    @property
    def has_failed(self) -> bool:
        return self.outcome in FAILURES

    @property
    def affects_clients(self) -> bool:
        """Whether any clients cannot log in here, be it only those of an application."""
        return self.has_failed or self.outcome == LoginOutcome.APPLICATION_DENIED

    @property
    def finding(self) -> str:
        """A description of the result, without the port, which may differ between members with the same result."""
        description = _WORDS.get(self.outcome, self.outcome)
        return f"{self.listener.upper()}: {description}" + (f" ({self.detail})" if self.detail else "")


NOT_CHECKED_YET = (LoginCheck(LoginOutcome.PENDING),)


def keeps_clients_out(checks: Iterable[LoginCheck] | None) -> bool:
    """Tell whether the check failed for all of a member's listeners, apart from those that are turned off.

    Returns False if there are no results, or if all listeners are turned off.
    """
    enabled = [check for check in checks or () if check.outcome != LoginOutcome.DISABLED]
    return bool(enabled) and all(check.has_failed for check in enabled)


def accepts_logins(checks: Iterable[LoginCheck] | None) -> bool:
    """Tell whether a login succeeded on at least one of a member's listeners."""
    return any(check.outcome == LoginOutcome.ACCEPTED for check in checks or ())


def admits_all_clients(checks: Collection[LoginCheck] | None) -> bool:
    """Tell whether a login succeeded on a member, and on each of its listeners that can be tested."""
    return accepts_logins(checks) and all(
        check.outcome == LoginOutcome.ACCEPTED or check.outcome in UNTESTABLE for check in checks or ()
    )
