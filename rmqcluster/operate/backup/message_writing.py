"""Writes the batches of a backup into queues. This runs where the brokers can be reached."""

import io
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from rmqcluster.base.text import printable
from rmqcluster.errors import Busy, CommandFailed
from rmqcluster.operate.backup.batches import POSITION, read_batches
from rmqcluster.operate.backup.connection import Answer, Brokers

if TYPE_CHECKING:
    from rmqcluster.operate.messages.requests import Operator


def restore(brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> Answer:
    """Write the operator's batches to the queues in "targets", which has a vhost and a name for each queue's number.

    Each read gives one batch, after its position. "restore" is the restore's id, and "position" what the plan has found
    for it: None unless it is unfinished. With "starts_over", the batches come from the first on all the same.
    """
    brokers.connect()
    state = brokers.call({"verb": "begin"})
    if not state["is_locked"] or state["positions"].get(argument["restore"]) != argument["position"]:
        raise Busy("another restore is writing messages to this cluster. Wait for its end")
    request = {"verb": "position", "restore": argument["restore"]}
    brokers.call(request | {"position": 0 if argument["starts_over"] else argument["position"] or 0})
    messages = 0
    for part in map(io.BytesIO, iter(operator.read, b"")):
        (position,) = POSITION.unpack(part.read(POSITION.size))
        (batch,) = read_batches(part.read)
        vhost, name = argument["targets"][str(batch.queue)]
        try:
            brokers.call(request | {"verb": "write", "vhost": vhost, "name": name, "position": position}, batch.records)
        except CommandFailed as error:
            raise CommandFailed(f"messages cannot be restored to {printable(f'{vhost} {name}')}: {error}") from error
        messages += batch.messages
        operator.progress(messages)
    brokers.call(request | {"position": None})
    return {"messages": messages}
