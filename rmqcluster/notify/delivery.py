"""Hands one message to a child process, so that no supervisor loads CA certificates or the libraries for mail."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass

from rmqcluster.config.receivers import receiver_at
from rmqcluster.config.settings import Secret
from rmqcluster.errors import CommandFailed
from rmqcluster.notify.messages import Notification
from rmqcluster.process.children import Children
from rmqcluster.process.interpreter import Interpreter

DELIVERY_SECONDS = 15.0
_INHERITED = ("SSL_CERT_FILE", "SSL_CERT_DIR", "LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE")


@dataclass(frozen=True, slots=True, repr=False)
class Courier:
    """Its methods block for up to `seconds`, and return why they failed, without any part of the URL; else ""."""

    children: Children
    python: Interpreter
    environment: Mapping[str, str]
    seconds: float = DELIVERY_SECONDS

    def send(self, url: Secret, message: Notification) -> str:
        return self._run(url, subject=message.title, body="\n".join(message.lines), document=message.as_json())

    def call(self, url: Secret) -> str:
        return self._run(url, document=None)

    def _run(self, url: Secret, **order: object) -> str:
        inherited = {name: self.environment[name] for name in _INHERITED if name in self.environment}
        try:
            child = self.children.run(
                [*self.python.argv, "-m", "rmqcluster.notify.courier"],
                env=self.python.environment(inherited),
                deadline_seconds=self.seconds,
                input_bytes=json.dumps({"receiver": asdict(receiver_at(url.value)), **order}).encode(),
                pass_fds=self.python.descriptors,
            )
        except (CommandFailed, OSError) as error:
            return f"no process could be started for it: {error}"
        if child.timed_out:
            return f"the receiver did not answer within {self.seconds:g} s; check scheme, port and firewall"
        # Its error output is not shown, since a traceback may quote the URL.
        return f"the sending process ended with status {child.code}; is memory short?" if child.code else child.out
