"""Turns pika's connection errors into readable reasons. pika wraps the real cause in several other exceptions."""

import ssl

from pika import exceptions as amqp
from pika.adapters.utils.connection_workflow import AMQPConnectorException

REFUSALS = ("(403)", "(530)")  # AMQP's codes ACCESS_REFUSED and NOT_ALLOWED, as they appear in pika's messages
LOGIN = "this name and password are not accepted; see RMQCLUSTER_USER and RMQCLUSTER_PASSWORD"
VHOST = "there is no such virtual host, or this account has no rights in it; see RMQCLUSTER_VHOST"


def why_refused(error: BaseException) -> str:
    """Return `LOGIN` or `VHOST` if the broker has refused the connection, or "" if the error may be temporary.

    pika reports every disconnect during the login as a refusal, even if the broker has died. So the error must also
    contain one of the broker's own reply codes.
    """
    causes = _causes(error)
    if not any(code in str(cause) for cause in causes for code in REFUSALS):
        return ""
    if any(isinstance(cause, amqp.ProbableAuthenticationError | amqp.AuthenticationError) for cause in causes):
        return LOGIN
    return VHOST if any(isinstance(cause, amqp.ProbableAccessDeniedError) for cause in causes) else ""


def in_words(error: BaseException) -> str:
    """Describe an error in one short line, for a log or an error message."""
    causes = _causes(error)
    if unverified := [cause for cause in causes if isinstance(cause, ssl.SSLCertVerificationError)]:
        why = getattr(unverified[0], "verify_message", None) or unverified[0]
        return f"its certificate is not accepted ({why}); see RMQCLUSTER_TLS_CA, and the name in RMQCLUSTER_SERVERS"
    os_message = next((cause.strerror for cause in causes if isinstance(cause, OSError) and cause.strerror), "")
    if os_message:
        return os_message
    if "Timeout" in repr(causes):
        return "no answer in time"
    with_message = [cause for cause in causes if not isinstance(cause, AMQPConnectorException) and cause.args]
    return str(with_message[-1].args[-1]) if with_message else repr(error)


def _causes(error: BaseException) -> list[BaseException]:
    """Return the error and all the exceptions that are wrapped in it, the innermost last."""
    causes = [error]
    for cause in causes:  # The list grows during the loop.
        inner = (*getattr(cause, "exceptions", ()), getattr(cause, "exception", None), *cause.args)
        causes += [candidate for candidate in inner if isinstance(candidate, BaseException) and candidate not in causes]
    return causes
