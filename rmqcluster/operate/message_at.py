"""Sends a test message through one member from where a command runs, for a rollout."""

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Account, Rights, Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.endpoints import amqps_context
from rmqcluster.cluster.core.logins import AMQPS
from rmqcluster.deploy.rollout.model import MessageCheck, MessageOutcome
from rmqcluster.errors import WrongArgument

DETAIL_CHARACTERS_MAX = 300


def message_at(settings: Settings, listener: str, address: str) -> MessageCheck:
    """Have a message confirmed and delivered at "host:port", and return the result. `listener` is AMQP or AMQPS.

    Without a login there is no result: the passwords here may be those of a rotation that has not taken effect yet.
    Raises WrongArgument for a malformed address.
    """
    from rmqcluster.client.round_trip import CONNECT, ClientFailed, RoundTrip  # few commands need pika

    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise WrongArgument(f"the address for a test message has to be {allowed}") from None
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


def _accounts(settings: Settings) -> list[Account]:
    """Return the first two accounts that may declare a queue. The administrator's may be restricted to loopback."""
    may_declare = (Rights.ADMINISTRATOR, Rights.APPLICATION)
    return [account for account in settings.known_accounts if account.rights in may_declare][:2]
