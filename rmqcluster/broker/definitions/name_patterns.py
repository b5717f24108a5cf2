"""Builds policy patterns that match or exclude queues by name, and that are small enough for RabbitMQ. Pure.

Conversions use them for the policies that they add. A pattern *spares* the names that it excludes.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby

from rmqcluster.cluster.core.versions import is_older

NAMES_MAX = 100  # the most names in one pattern of `exactly`
# RabbitMQ 4.3.5 refuses a longer pattern, and 4.2.5 has no such limit. The releases between them may have it.
_BYTES_MAX = 1024
_LIMITED_SINCE = "4.2.6"
_COMPILED_BYTES_MAX = 56_000  # PCRE allows 65,535. The margin is for what `_compiled_bytes` cannot foresee.
_DEPTH_MAX = 20  # how deeply groups are nested; PCRE allows 250
_END = r"(?![\s\S])"  # the very end of a name: `$` would also match before a final line break
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
# Matches what `sparing` puts in front of a pattern.
_SPARING = re.compile(r"\^\(\?!\(\?:(?:\\.|[^\\])*?\)\(\?!\[\\s\\S\]\)\)\[\\s\\S\]\*\?\(\?:", re.DOTALL)


def exactly(names: Collection[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield patterns that together match these names and no others, each with its share of the names.

    Every release of RabbitMQ accepts them.
    """
    share: list[str] = []
    for name in sorted(names):
        if share and (len(share) == NAMES_MAX or not _is_short(_only([*share, name]))):
            yield _only(share), share
            share = []
        share.append(name)
    if share:
        yield _only(share), share


def sparing(pattern: str, names: Collection[str]) -> str:
    """Return a pattern that matches what `pattern` does, except for these names.

    With very many names it may be too large for RabbitMQ, so check it with `fits`.
    """
    if not names:
        return pattern
    ordered = sorted(set(names))
    plain, factored = (
        rf"^(?!{any_name}{_END})[\s\S]*?(?:{pattern})"
        for any_name in (_listed(ordered), _factored(ordered, _DEPTH_MAX))
    )
    return plain if _is_short(plain) else factored


def respared(old: str, pattern: str) -> str:
    """Return `pattern`, changed to exclude the same names as `old`, which may have come from `sparing`."""
    prefix = _SPARING.match(old)
    return f"{prefix[0]}{pattern})" if prefix else pattern


def listed_in(pattern: str) -> list[str] | None:
    """Return the names in a pattern that came from `exactly`, or None for any other pattern."""
    inner = pattern.removeprefix("^(?:").removesuffix(f"){_END}")
    names = [_ESCAPED.sub(r"\1", name) for name in re.findall(r"(?:\\.|[^\\|])+", inner, re.DOTALL)]
    return names if pattern == _only(names) else None


def fits(pattern: str, version: str = "0.0.0") -> bool:
    """Tell whether this release of RabbitMQ accepts a pattern that was built here.

    By default, assume a release that has no limit of its own, but only that of PCRE.
    """
    return _compiled_bytes(pattern) <= _COMPILED_BYTES_MAX and (is_older(version, _LIMITED_SINCE) or _is_short(pattern))


def _is_short(pattern: str) -> bool:
    """Tell whether the pattern is within the length limit of the newer releases."""
    return len(pattern.encode(errors="replace")) <= _BYTES_MAX


def _only(names: Sequence[str]) -> str:
    """Return a pattern that matches exactly these names."""
    return f"^{_listed(names)}{_END}"


def _compiled_bytes(pattern: str) -> int:
    """Estimate the size of the compiled pattern.

    Each byte takes two bytes, each bar between alternatives three, and each class a bitmap. An escape counts as one
    byte.
    """
    bare = _ESCAPED.sub("x", pattern)
    return 2 * len(bare.encode(errors="replace")) + bare.count("|") + 32 * bare.count("[")


def _listed(names: Sequence[str]) -> str:
    """Return a group with each name as an alternative."""
    return f"(?:{'|'.join(map(re.escape, names))})"


def _common_prefix(first: str, last: str) -> str:
    """Return what both names begin with, and so every name that is sorted between them."""
    for length, (one, other) in enumerate(zip(first, last, strict=False)):
        if one != other:
            return first[:length]
    return first


def _factored(names: Sequence[str], depth: int) -> str:
    """Return a group that matches any of these sorted names, in which a common prefix is written only once."""
    if depth == 0:
        return _listed(names)
    branches = []
    for _, group in groupby(names, key=lambda name: name[:1]):
        same_initial = list(group)
        prefix = _common_prefix(same_initial[0], same_initial[-1])
        suffixes = _factored([name[len(prefix) :] for name in same_initial], depth - 1) if len(same_initial) > 1 else ""
        branches.append(re.escape(prefix) + suffixes)
    return f"(?:{'|'.join(branches)})"
