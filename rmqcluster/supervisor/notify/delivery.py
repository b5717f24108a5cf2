"""Hands one message to a child process, so that no supervisor loads CA certificates or the libraries for mail."""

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
WAIT_SECONDS_MAX = 1800.0  # a notification is kept for an hour, and gets another try in that time
_INHERITED = ("SSL_CERT_FILE", "SSL_CERT_DIR", "LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE")


class HttpFailure(str):
    """Why a web server refused, and its Retry-After."""

    wait_seconds = 0.0


def requested_wait_seconds(failure: str) -> float:
    return failure.wait_seconds if isinstance(failure, HttpFailure) else 0.0


@dataclass(frozen=True, slots=True, repr=False)
class Courier:
    """Its methods block for up to `seconds`, and return why they failed, without any part of the URL; else ""."""

    children: Children
    python: Interpreter
    environment: Mapping[str, str]
    seconds: float = DELIVERY_SECONDS
    ca: Path | None = None  # trusted beside the system's

    def send(self, url: Secret, message: Notification) -> str:
        post = post_for(receiver_at(url.value).post_format, message)
        return self._run(url, subject=message.title, body="\n".join(message.lines), post=asdict(post))

    def call(self, url: Secret) -> str:
        return self._run(url, post=None)

    def _run(self, url: Secret, **order: object) -> str:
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
        if child.code:  # its error output is not shown, since a traceback may quote the URL
            return f"the sending process ended with status {child.code}; is memory short?"
        reason, _, wait_seconds = child.out.partition("\n")
        if not wait_seconds:
            return reason
        failure = HttpFailure(reason)
        failure.wait_seconds = min(float(wait_seconds), WAIT_SECONDS_MAX)
        return failure
