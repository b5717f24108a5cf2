"""Sends a notification, or calls the heartbeat URL, by running `courier.py` as a child process.

That way the long-running supervisor never has to load CA certificates or the mail libraries into its own memory.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

from rmqcluster.base.config.receivers import receiver_at
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.process.children import Children
from rmqcluster.base.process.interpreter import Interpreter
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.notify.formats import post_for
from rmqcluster.supervisor.notify.messages import Notification

DELIVERY_SECONDS = 15.0
# The longest Retry-After that is honoured. A notification is kept for an hour, and should get another try in that
# time.
WAIT_SECONDS_MAX = 1800.0
# The environment variables that are passed on to the child.
_INHERITED = ("SSL_CERT_FILE", "SSL_CERT_DIR", "LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE")


class HttpFailure(str):
    """The reason why a web server refused a request, as a string that also carries the server's Retry-After."""

    wait_seconds = 0.0


def requested_wait_seconds(failure: str) -> float:
    """Return how long the receiver has asked us to wait, given a result of `Courier`. That is 0 if it did not ask."""
    return failure.wait_seconds if isinstance(failure, HttpFailure) else 0.0


@dataclass(frozen=True, slots=True, repr=False)
class Courier:
    """Makes deliveries, each in a new child process.

    Its methods block for up to `seconds`. They return "" on success, and otherwise the reason for the failure, which
    never contains any part of the secret URL.
    """

    children: Children
    python: Interpreter
    environment: Mapping[str, str]
    seconds: float = DELIVERY_SECONDS
    ca: Path | None = None  # a CA file to trust in addition to the system's CAs

    def send(self, url: Secret, message: Notification) -> str:
        """Send a notification to `url`, as a mail or in the format of the service at that URL."""
        post = post_for(receiver_at(url.value).post_format, message)
        return self._run(url, subject=message.title, body="\n".join(message.lines), post=asdict(post))

    def call(self, url: Secret) -> str:
        """Make a GET request to `url`, as a heartbeat for an outside monitoring service."""
        return self._run(url, post=None)

    def _run(self, url: Secret, **order: object) -> str:
        """Run the child with this order, and return its result. The URL goes through a pipe, to keep it out of `ps`."""
        inherited = {name: self.environment[name] for name in _INHERITED if name in self.environment}
        order["ca"] = str(self.ca or "")
        try:
            child = self.children.run(
                [*self.python.argv, "-m", "rmqcluster.supervisor.notify.courier"],
                env=self.python.environment(inherited),
                deadline_seconds=self.seconds,
                input_bytes=json.dumps({"receiver": asdict(receiver_at(url.value)), **order}).encode(),
                pass_fds=self.python.descriptors,
            )
        except (CommandFailed, OSError) as error:
            return f"no process could be started for it: {error}"
        if child.timed_out:
            return f"the receiver did not answer within {self.seconds:g} s; check scheme, port and firewall"
        if child.code:  # The child's error output is not shown, because a traceback may quote the URL.
            return f"the sending process ended with status {child.code}; is memory short?"
        reason, _, wait_seconds = child.out.partition("\n")
        if not wait_seconds:
            return reason
        failure = HttpFailure(reason)
        failure.wait_seconds = min(float(wait_seconds), WAIT_SECONDS_MAX)
        return failure
