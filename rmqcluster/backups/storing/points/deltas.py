"""Describes a JSON text by how it differs from an earlier one, its *base*. Pure.

Both are cut into *pieces* after each object and list. A delta is a list of new text, and of [first, count] for a run of
the base's pieces.
"""

import json
from typing import Any

Delta = list[str | list[int]]


def as_text(document: Any) -> str:
    return json.dumps(document, separators=(",", ":"))


def delta(base: str, text: str) -> Delta:
    """Return the delta that `applied` turns back into `text`."""
    old = _pieces(base)
    positions = {piece: position for position, piece in enumerate(old)}
    steps: Delta = []
    run: list[int] | None = None
    for piece in _pieces(text):
        if run is not None and (end := run[0] + run[1]) < len(old) and old[end] == piece:
            run[1] += 1
        else:
            run = [positions[piece], 1] if piece in positions else None
            steps.append(piece if run is None else run)
    return steps


def applied(base: str, steps: Delta) -> str:
    old = _pieces(base)
    return "".join(step if isinstance(step, str) else "".join(old[step[0] : step[0] + step[1]]) for step in steps)


def _pieces(text: str) -> list[str]:
    """Cut a text of `as_text`, which has no line ends of its own. Stored deltas depend on where this cuts."""
    return text.replace("},", "},\n").replace("],", "],\n").split("\n")
