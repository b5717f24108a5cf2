"""Chooses the cheapest way to store a new version of a document."""

import hashlib
from collections.abc import Callable

from rmqcluster.backups.storing.points import deltas
from rmqcluster.backups.storing.points.manifests import Document
from rmqcluster.backups.storing.points.objects import Stored, compressed

INLINE_BYTES = 2048  # Listing the points reads every manifest, so a larger delta gets an object of its own.


def store_document(
    text: str, previous: Document | None, read: Callable[[Stored], bytes], upload: Callable[[bytes], Stored]
) -> Document:
    """Store a text, and return where it is. `previous` must be intact; `read` returns the content of its base.

    A delta grows as the document drifts away from its base. A new base is uploaded once the deltas against the old one
    have together cost as much as that did.
    """
    sha256 = hashlib.sha256(text.encode()).hexdigest()
    if previous is not None and previous.sha256 == sha256:
        return previous
    if len(text) <= INLINE_BYTES:
        return Document(sha256, None, [text])
    if previous is not None and previous.base is not None:
        steps = deltas.delta(read(previous.base).decode(), text)
        content = deltas.as_text(steps).encode()
        size_bytes = len(compressed(content))
        if (spent_bytes := previous.spent_bytes + size_bytes) < previous.base.size:
            return Document(
                sha256, previous.base, steps if size_bytes <= INLINE_BYTES else upload(content), spent_bytes
            )
    return Document(sha256, upload(text.encode()), None)
