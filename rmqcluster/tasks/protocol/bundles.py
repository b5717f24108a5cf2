"""Several messages in one, since brokers and clients take as long for a small message as for a large one.

Each is a line with its kind and its size, and then its body. Earlier releases do not read them.
"""

from collections.abc import Iterable, Iterator
from io import BytesIO

from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, TaskMessage, decode, encode

BUNDLE = "bundle"  # their AMQP type
MESSAGES_MAX, HEAD_BYTES_MAX = 200, 40


def packed(messages: Iterable[TaskMessage]) -> Iterator[bytes]:
    """Bundles that have them all, in order."""
    bundle, count = bytearray(), 0
    for message in messages:
        body = encode(message)
        if count == MESSAGES_MAX or (count and len(bundle) + len(body) > PAYLOAD_BYTES_MAX):
            yield bytes(bundle)
            bundle, count = bytearray(), 0
        bundle += f"{message.kind} {len(body)}\n".encode() + body
        count += 1
    if count:
        yield bytes(bundle)


def unpacked(kind: str | None, body: bytes) -> list[TaskMessage]:
    """The messages of a bundle, or the one message that this is. Raises ValueError if any of them is wrong."""
    if kind != BUNDLE:
        return [decode(kind, body)]
    stream, found = BytesIO(body), list[TaskMessage]()
    while head := stream.readline(HEAD_BYTES_MAX):
        inner, digits = head.decode().split()
        if len(found) == MESSAGES_MAX or not 0 < int(digits) <= len(body) - stream.tell():
            raise ValueError("a bundle is too long, or cut short")
        if len(body) > PAYLOAD_BYTES_MAX + HEAD_BYTES_MAX and len(head) + int(digits) < len(body):
            raise ValueError("only a bundle of one message may be so large")
        found.append(decode(inner, stream.read(int(digits))))
    return found
