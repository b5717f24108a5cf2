"""What a rollout has `survey` do from inside the cluster's network: test a member, count, and reload certificates."""

from collections.abc import Iterable, Sequence
from typing import Any

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Account, Rights, Settings, TlsSettings
from rmqcluster.base.config.tls_context import client_context
from rmqcluster.base.text import printable
from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, log_in
from rmqcluster.broker.conf.endpoints import amqps_context
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.logins import AMQPS, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.model import MessageCheck, MessageOutcome
from rmqcluster.errors import CommandFailed, WrongArgument

DETAIL_CHARACTERS_MAX = 300
COUNT_SECONDS = 60.0
_REPLY_SECONDS = 5.0  # kept back from the nodes' time, so that a silent one spoils no other's count
_TRANSIENT = Modules("rmqcluster_transient")
RELOAD_SECONDS = 20.0
_RELOAD = Modules("rmqcluster_reconfigure").call("reload_certificates")


def login_at(settings: Settings, listener: str, address: str) -> LoginCheck:
    """Log in at "host:port" as the monitoring account, and return the result. `listener` is AMQP or AMQPS.

    During a cookie rotation that account has several possible passwords, which are tried until one is not denied.
    Raises WrongArgument for a malformed address.
    """
    host, port = _host_and_port(address, "a login")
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


def message_at(settings: Settings, listener: str, address: str) -> MessageCheck:
    """Have a message confirmed and delivered at "host:port", and return the result. `listener` is AMQP or AMQPS.

    Without a login there is no result: the passwords here may be those of a rotation that has not taken effect yet.
    Raises WrongArgument for a malformed address.
    """
    from rmqcluster.client.round_trip import CONNECT, ClientFailed, RoundTrip  # few commands need pika

    host, port = _host_and_port(address, "a test message")
    try:
        tls = amqps_context(settings) if listener == AMQPS else None
    except OSError:
        return MessageCheck(MessageOutcome.UNTESTED, "the TLS files cannot be read")
    reason = "no account of an administrator or an application is configured"
    for account in _accounts(settings):
        try:
            RoundTrip(host, port, account.vhost or settings.vhost, account, tls, is_exclusive=True).check()
        except ClientFailed as error:
            if error.step != CONNECT:
                outcome = MessageOutcome.REFUSED if error.is_refusal else MessageOutcome.UNANSWERED
                return MessageCheck(outcome, printable(str(error), DETAIL_CHARACTERS_MAX))
            reason = f"no account could log in at {address}"
        else:
            return MessageCheck(MessageOutcome.DELIVERED)
    return MessageCheck(MessageOutcome.UNTESTED, reason)


def _host_and_port(address: str, purpose: str) -> tuple[str, int]:
    try:
        return parse.address(address)
    except ValueError as allowed:
        raise WrongArgument(f"the address for {purpose} has to be {allowed}") from None


def _accounts(settings: Settings) -> list[Account]:
    """Return the first two accounts that may declare a queue. The administrator's may be restricted to loopback."""
    may_declare = (Rights.ADMINISTRATOR, Rights.APPLICATION)
    return [account for account in settings.known_accounts if account.rights in may_declare][:2]


def transient_messages(session: Session, nodes: Sequence[str], seconds: float = COUNT_SECONDS) -> Any:
    """Return the vhost, name and count of each queue with transient messages, by each node that has answered.

    The last node asks the others, which saves an Erlang VM for each. Raises CommandFailed if it cannot be reached.
    """
    expression = _TRANSIENT.call("on_nodes", as_json(list(nodes)), round(1000 * (seconds - _REPLY_SECONDS)))
    return evaluator(session, members_cookie(session), repeatable=True)(nodes[-1], expression, seconds)


def reload_certificates(session: Session, nodes: Iterable[str]) -> list[str]:
    """Make these brokers read their PEM files again, and return those that did not answer.

    Erlang would notice new files by itself within about two minutes. The supervisors read them again at once.
    """
    evaluate = evaluator(session, members_cookie(session), repeatable=True)
    unanswered = []
    for node in nodes:
        try:
            evaluate(node, _RELOAD, RELOAD_SECONDS)
        except CommandFailed:
            unanswered.append(node)
    return unanswered
