"""Parses external JSON: a file, an answer, a record."""

import json
from collections import Counter
from typing import Any

DEPTH_MAX = 100


def parse_json(text: str | bytes, *, unique_keys: bool = False) -> Any:
    """Like `json.loads`, but nesting deeper than `DEPTH_MAX` is a ValueError like any other invalid input.

    With `unique_keys`, so is a key that one object has twice; otherwise the last one counts.
    """
    too_deep = ValueError(f"nested too deeply; the limit is {DEPTH_MAX} levels")
    try:
        value = json.loads(text, object_pairs_hook=_without_duplicates if unique_keys else None)
    except RecursionError:
        raise too_deep from None
    # What the parser still manages can be too deep for whatever compares, copies or prints the value.
    if _is_too_deep(value):
        raise too_deep
    return value


def _is_too_deep(value: Any) -> bool:
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(DEPTH_MAX):
        if not level:
            break
        level = [x for one in level for x in (one.values() if type(one) is dict else one) if type(x) in (dict, list)]
    return bool(level)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        key = Counter(key for key, _ in pairs).most_common(1)[0][0]
        name = found.get("name")
        place = f"the object named {json.dumps(name[:80])}" if isinstance(name, str) else "one object"
        raise ValueError(f"the key {json.dumps(key[:80])} appears twice in {place}; keep one, or merge them")
    return found
