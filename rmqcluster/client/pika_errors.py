"""What pika's errors mean: it wraps the cause of a failed connection several times."""

import ssl

from pika import exceptions as amqp
from pika.adapters.utils.connection_workflow import AMQPConnectorException

REFUSALS = ("(403)", "(530)")  # what the broker says with them
LOGIN = "this name and password are not accepted; see RMQCLUSTER_USER and RMQCLUSTER_PASSWORD"
VHOST = "there is no such virtual host, or this account has no rights in it; see RMQCLUSTER_VHOST"


def why_refused(error: BaseException) -> str:
    """Words for what no other try will change by itself; "" for what may pass.

    pika takes every end of a connection during the login for a refusal, also that of a broker that dies.
    """
    causes = _causes(error)
    if not any(code in str(one) for one in causes for code in REFUSALS):
        return ""
    if any(isinstance(one, amqp.ProbableAuthenticationError | amqp.AuthenticationError) for one in causes):
        return LOGIN
    return VHOST if any(isinstance(one, amqp.ProbableAccessDeniedError) for one in causes) else ""


def in_words(error: BaseException) -> str:
    """One short line for a log."""
    causes = _causes(error)
    if unverified := [one for one in causes if isinstance(one, ssl.SSLCertVerificationError)]:
        why = getattr(unverified[0], "verify_message", None) or unverified[0]
        return f"its certificate is not accepted ({why}); see RMQCLUSTER_TLS_CA, and the name in RMQCLUSTER_SERVERS"
    refused = next((one.strerror for one in causes if isinstance(one, OSError) and one.strerror), "")
    if refused:
        return refused
    if "Timeout" in repr(causes):
        return "no answer in time"
    said = [one for one in causes if not isinstance(one, AMQPConnectorException) and one.args]
    return str(said[-1].args[-1]) if said else repr(error)


def _causes(error: BaseException) -> list[BaseException]:
    """The error, and all that it was raised for, the innermost last."""
    found = [error]
    for one in found:
        inner = (*getattr(one, "exceptions", ()), getattr(one, "exception", None), *one.args)
        found += [each for each in inner if isinstance(each, BaseException) and each not in found]
    return found
