"""Packs several messages between scheduler and worker into one AMQP message, a *bundle*.

That pays because brokers and clients take about as long for a small message as for a large one. Inside a bundle, each
message is a header line with its kind and size, followed by its body.
"""

from collections.abc import Iterable, Iterator
from io import BytesIO

from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, TaskMessage, decode, encode

BUNDLE = "bundle"  # the AMQP `type` property of a bundle
MESSAGES_MAX = 200  # in one bundle
HEAD_BYTES_MAX = 40  # the longest header line


def packed(messages: Iterable[TaskMessage]) -> Iterator[bytes]:
    """Pack the messages, in order, into as many bundles as the limits on number and size require."""
    bundle = bytearray()
    count = 0
    for message in messages:
        body = encode(message)
        if count == MESSAGES_MAX or (count and len(bundle) + len(body) > PAYLOAD_BYTES_MAX):
            yield bytes(bundle)
            bundle = bytearray()
            count = 0
        bundle += f"{message.kind} {len(body)}\n".encode() + body
        count += 1
    if count:
        yield bytes(bundle)


def unpacked(kind: str | None, body: bytes) -> list[TaskMessage]:
    """Decode an AMQP message of this type: return the messages of a bundle, or else a list with the single message.

    Raises ValueError if any of them is malformed.
    """
    if kind != BUNDLE:
        return [decode(kind, body)]
    stream = BytesIO(body)
    messages = list[TaskMessage]()
    while header := stream.readline(HEAD_BYTES_MAX):
        inner_kind, size_text = header.decode().split()
        if len(messages) == MESSAGES_MAX or not 0 < int(size_text) <= len(body) - stream.tell():
            raise ValueError("a bundle is too long, or cut short")
        if len(body) > PAYLOAD_BYTES_MAX + HEAD_BYTES_MAX and len(header) + int(size_text) < len(body):
            raise ValueError("only a bundle of one message may be so large")
        messages.append(decode(inner_kind, stream.read(int(size_text))))
    return messages
