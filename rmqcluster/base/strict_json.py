"""Parses JSON from outside the process, such as a file or a reply, with a limit on depth and optionally on size."""

import json
from collections import Counter
from collections.abc import Callable
from typing import Any

DEPTH_MAX = 100


def parse_json(
    text: str | bytes,
    *,
    unique_keys: bool = False,
    values_max: int | None = None,
    object_hook: Callable[[dict[str, Any]], object] | None = None,
) -> Any:
    """Parse JSON as `json.loads` does, but also raise ValueError if it is nested deeper than `DEPTH_MAX`.

    With `unique_keys`, a key that appears twice in one object is a ValueError too; otherwise the last one wins. With
    `values_max`, so is a document with more values than that. They are counted before parsing, and bytes must then be
    UTF-8. `object_hook` is that of `json.loads`, and does not go with `unique_keys`.
    """
    if values_max is not None:
        text = text if isinstance(text, str) else text.decode()
        if _has_too_many_values(text, values_max):
            raise ValueError(f"too many values; the limit is {values_max}")
    too_deep = ValueError(f"nested too deeply; the limit is {DEPTH_MAX} levels")
    try:
        value = json.loads(
            text, object_hook=object_hook, object_pairs_hook=_without_duplicates if unique_keys else None
        )
    except RecursionError:
        raise too_deep from None
    # A value that the parser can handle may still be too deep for the code that compares, copies or prints it.
    if _count_brackets(text) > DEPTH_MAX and _is_too_deep(value):
        raise too_deep
    return value


def count_values(text: bytes) -> int:
    """Return an upper bound for the number of values that a JSON text holds below its top level.

    It only counts commas and opening brackets, so the counts of a text's pieces can be added up.
    """
    return sum(map(text.count, b",[{"))


def _has_too_many_values(text: str, limit: int) -> bool:
    """Tell, without parsing, whether a JSON text has more than `limit` values.

    Every value but the outermost follows a comma or an opening bracket that is not inside a string. Those are counted,
    so an empty list or object counts twice.
    """
    if len(text) < limit:
        return False
    unescaped = text.replace("\\\\", "").replace('\\"', "")
    # A value accounts for at most four quotes: two for its key, and two for itself.
    if unescaped.count('"') > 4 * limit:
        return True
    return count_values("".join(unescaped.split('"')[::2]).encode()) >= limit


def _count_brackets(text: str | bytes) -> int:
    """Count the opening brackets, which bound the depth. That is much quicker than a walk through the value."""
    if isinstance(text, str):
        return text.count("[") + text.count("{")
    return text.count(b"[") + text.count(b"{")


def _is_too_deep(value: Any) -> bool:
    """Tell whether lists and objects are nested deeper than `DEPTH_MAX`. It goes level by level, without recursion."""
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(DEPTH_MAX):
        if not level:
            break
        level = [
            child
            for container in level
            for child in (container.values() if type(container) is dict else container)
            if type(child) in (dict, list)
        ]
    return bool(level)


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build an object from its pairs, and raise ValueError if a key appears twice."""
    parsed = dict(pairs)
    if len(parsed) < len(pairs):
        key = Counter(key for key, _ in pairs).most_common(1)[0][0]
        name = parsed.get("name")
        place = f"the object named {json.dumps(name[:80])}" if isinstance(name, str) else "one object"
        raise ValueError(f"the key {json.dumps(key[:80])} appears twice in {place}; keep one, or merge them")
    return parsed
