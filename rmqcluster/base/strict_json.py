"""Parses external JSON: a file, an answer, a record."""

import json
from collections import Counter
from typing import Any

DEPTH_MAX = 100


def parse_json(text: str | bytes, *, unique_keys: bool = False, values_max: int | None = None) -> Any:
    """Like `json.loads`, but nesting deeper than `DEPTH_MAX` is a ValueError like any other invalid input.

    With `unique_keys`, so is a key that one object has twice; otherwise the last one counts.
    With `values_max`, so are more values than that, which are counted before parsing; bytes must then be UTF-8.
    """
    if values_max is not None:
        text = text if isinstance(text, str) else text.decode()
        if _has_too_many_values(text, values_max):
            raise ValueError(f"too many values; the limit is {values_max}")
    too_deep = ValueError(f"nested too deeply; the limit is {DEPTH_MAX} levels")
    try:
        value = json.loads(text, object_pairs_hook=_without_duplicates if unique_keys else None)
    except RecursionError:
        raise too_deep from None
    # What the parser still manages can be too deep for whatever compares, copies or prints the value.
    if _count_brackets(text) > DEPTH_MAX and _is_too_deep(value):
        raise too_deep
    return value


def count_values(text: bytes) -> int:
    """No fewer than this JSON holds below its top level; without parsing it, and piece by piece if need be."""
    return sum(map(text.count, b",[{"))


def _has_too_many_values(text: str, most: int) -> bool:
    """Each but the outermost follows a comma or an opening bracket that stands outside of strings."""
    if len(text) < most:
        return False
    unescaped = text.replace("\\\\", "").replace('\\"', "")
    if unescaped.count('"') > 4 * most:  # a key and a string for each
        return True
    return count_values("".join(unescaped.split('"')[::2]).encode()) >= most


def _count_brackets(text: str | bytes) -> int:
    """Count the opening brackets, which bound the depth. That is much quicker than a walk through the value."""
    if isinstance(text, str):
        return text.count("[") + text.count("{")
    return text.count(b"[") + text.count(b"{")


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
