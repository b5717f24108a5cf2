"""An application of a real demo, which logs in with pika."""

import ssl

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from rmqcluster.deploy.demo.state import HOST
from tests.support.common import PATIENCE_SECONDS

INTERVAL = "RMQCLUSTER_LOGIN_CHECK_SECONDS"


def connect(state, port, *, is_tls=False):
    credentials = pika.PlainCredentials("app1", state.secret_file("application").read_text().strip())
    tls = pika.SSLOptions(ssl.create_default_context(cafile=state.tls_file("ca")), "localhost") if is_tls else None
    return pika.BlockingConnection(
        pika.ConnectionParameters(
            HOST,
            port,
            "app1",
            credentials,
            ssl_options=tls,
            stack_timeout=PATIENCE_SECONDS,
            blocked_connection_timeout=PATIENCE_SECONDS,
        )
    )


def sends_and_receives(connection):
    """Tell whether a message of a usual size is confirmed on one channel, and delivered on another."""
    body = bytes(4000)
    with connection.channel() as channel, connection.channel() as receiver:
        channel.confirm_delivery()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, body)
        return receiver.basic_get(queue, auto_ack=True)[2] == body


def is_usable(state, port, *, is_tls=False):
    try:
        with connect(state, port, is_tls=is_tls) as connection:
            return sends_and_receives(connection)
    except (pika.exceptions.AMQPError, AMQPConnectorException, OSError):
        return False


def outcomes(demo):
    """List the outcomes of all login checks, as `status` has them."""
    members = demo.json("--demo", "status")["members"]
    return [check["outcome"] for member in members for check in member["logins"] or ()]
