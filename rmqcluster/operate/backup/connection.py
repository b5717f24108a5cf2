"""The connection to our modules in the brokers (`broker/erlang/backup/`), which save and restore messages."""

import json
import os
import struct
from collections.abc import Mapping
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import called
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.relay import Relay
from rmqcluster.cluster.core.versions import series
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused
from rmqcluster.operate.backup.batches import MESSAGE_SERIES
from rmqcluster.operate.broker_choice import first_known, members_cookie
from rmqcluster.operate.session import Session

_LENGTH = struct.Struct(">I")
Answer = dict[str, Any]


def require_series(version: str) -> None:
    """Raise OperationRefused unless messages can be saved and restored on this version of RabbitMQ."""
    if series(version) not in MESSAGE_SERIES:
        known = " and ".join(f"{major}.{minor}" for major, minor in MESSAGE_SERIES)
        raise OperationRefused(
            f"refused, nothing was changed: this rmqcluster saves and restores messages only on RabbitMQ {known}, "
            f"whose internals it knows, and this is {printable(version, 40)}"
        )


class Brokers:
    """Talks to one broker at a time, because each connection needs an Erlang VM. Methods raise BrokerUnavailable."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._relay: Relay | None = None
        modules = Modules(
            "rmqcluster_backup", "backup/rmqcluster_*", "shared/rmqcluster_code", "shared/rmqcluster_fifo"
        )
        self._expression = modules.run(called("rmqcluster_backup:serve", "Relay")) + "."

    def close(self) -> None:
        if self._relay is not None:
            self._relay.close()
        self._relay = None

    def connect(self, node: str | None = None) -> None:
        """Talk to this member from now on or, with None, to any that answers."""
        if self._relay is not None and node in (None, self._relay.node):
            return
        if node is None:
            first_known(self._session, lambda known, _: self.connect(known))
            return
        self.close()
        cookie = members_cookie(self._session)
        self._relay = Relay(self._session.settings, os.environ, cookie, node, self._expression)
        require_series(self.receive()[0]["version"])

    def send(self, request: Mapping[str, Any], records: bytes | memoryview = b"") -> None:
        assert self._relay is not None, "connect first"
        text = json.dumps(request).encode()
        try:
            self._relay.send(_LENGTH.pack(len(text)), text, records)
        except BrokerUnavailable:
            self.close()
            raise

    def receive(self) -> tuple[Answer, memoryview]:
        """Return the next answer, and its records. Raises CommandFailed if the broker reports a problem."""
        assert self._relay is not None, "connect first"
        answer: Answer = {"working": True}
        while "working" in answer:
            try:
                packet = self._relay.receive()
            except BrokerUnavailable:
                self.close()
                raise
            end = _LENGTH.size + _LENGTH.unpack_from(packet)[0]
            answer = parse_json(bytes(packet[_LENGTH.size : end]))
        if "refusal" in answer:
            raise OperationRefused(f"refused, no backup was written: {printable(answer['refusal'])}. Try again later")
        if "problem" in answer:
            raise CommandFailed(printable(str(answer["problem"]), 300))
        return answer, packet[end:]

    def call(self, request: Mapping[str, Any], records: bytes | memoryview = b"") -> Answer:
        self.send(request, records)
        return self.receive()[0]
