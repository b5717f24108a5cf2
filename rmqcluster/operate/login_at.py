"""Tests an AMQP login from where a command runs: at the proxy, or at a member that has no login check of its own."""

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.config.tls_context import client_context
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, log_in
from rmqcluster.cluster.core.logins import AMQPS, LoginCheck, LoginOutcome
from rmqcluster.errors import WrongArgument


def login_at(settings: Settings, listener: str, address: str) -> LoginCheck:
    """Log in at "host:port" as the monitoring account, and return the result. `listener` is AMQP or AMQPS.

    During a cookie rotation that account has several possible passwords, which are tried until one is not denied.
    Raises WrongArgument for a malformed address.
    """
    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise WrongArgument(f"the address for a login has to be {allowed}") from None
    try:
        tls = client_context(TlsSettings(ca=settings.tls.ca)) if listener == AMQPS else None
    except OSError:
        return LoginCheck(LoginOutcome.UNKNOWN, listener, port, detail="the file of the CA cannot be read")
    check = LoginCheck(LoginOutcome.UNKNOWN, listener, port)
    for password in monitor_passwords(settings):
        result = log_in(LoginAddress(host, port, tls), LoginAccount(MONITOR_USER, password, settings.vhost))
        check = LoginCheck(result.outcome, listener, port, detail=result.detail)
        if result.outcome is not LoginOutcome.DENIED:
            break
    return check
