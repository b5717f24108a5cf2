"""Policy patterns that list queues by name, small enough for RabbitMQ to compile. Pure."""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from os.path import commonprefix

NAMES_MAX = 100  # so many fit into one pattern, however long they are
_COMPILED_BYTES_MAX = 56_000  # of PCRE's 65,535; the rest is for what `_compiled_bytes` cannot foresee
_DEPTH_MAX = 20  # of groups in groups; PCRE allows 250
_END = r"(?![\s\S])"  # `$` would also match before a final line break
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_SPARING = re.compile(r"\^\(\?!\(\?:(?:\\.|[^\\])*?\)\(\?!\[\\s\\S\]\)\)\[\\s\\S\]\*\?\(\?:", re.DOTALL)


def exactly(names: Collection[str]) -> Iterator[tuple[str, list[str]]]:
    """Patterns that together match these names and no others, each with its share of them."""
    ordered = sorted(names)
    for start in range(0, len(ordered), NAMES_MAX):
        share = ordered[start : start + NAMES_MAX]
        yield f"^{_listed(share)}{_END}", share


def sparing(pattern: str, names: Collection[str]) -> str:
    """A pattern that matches the same, but for these names. With very many it may not fit: see `fits`."""
    if not names:
        return pattern
    ordered = sorted(set(names))
    any_name = _listed(ordered) if len(ordered) <= NAMES_MAX else _factored(ordered, _DEPTH_MAX)
    return rf"^(?!{any_name}{_END})[\s\S]*?(?:{pattern})"


def respared(old: str, pattern: str) -> str:
    """`pattern`, but for the names that `old` spares."""
    prefix = _SPARING.match(old)
    return f"{prefix[0]}{pattern})" if prefix else pattern


def listed_in(pattern: str) -> list[str] | None:
    """The names in a pattern from `exactly`; None for any other."""
    inner = pattern.removeprefix("^(?:").removesuffix(f"){_END}")
    names = [_ESCAPED.sub(r"\1", name) for name in re.findall(r"(?:\\.|[^\\|])+", inner, re.DOTALL)]
    return names if pattern == f"^{_listed(names)}{_END}" else None


def fits(pattern: str) -> bool:
    """Can RabbitMQ compile a pattern that was made here?"""
    return _compiled_bytes(pattern) <= _COMPILED_BYTES_MAX


def _compiled_bytes(pattern: str) -> int:
    """Two for each byte, three for an alternative, and a bitmap for a class. An escape itself takes none."""
    bare = _ESCAPED.sub("x", pattern)
    return 2 * len(bare.encode(errors="replace")) + bare.count("|") + 32 * bare.count("[")


def _listed(names: Sequence[str]) -> str:
    return f"(?:{'|'.join(map(re.escape, names))})"


def _factored(names: Sequence[str], depth: int) -> str:
    """For sorted names. A beginning that several share is written once."""
    if depth == 0:
        return _listed(names)
    branches = []
    for _, group in groupby(names, key=lambda name: name[:1]):
        alike = list(group)
        shared = commonprefix(alike)  # noqa: RUF071 - these are no paths
        rest = _factored([name[len(shared) :] for name in alike], depth - 1) if len(alike) > 1 else ""
        branches.append(re.escape(shared) + rest)
    return f"(?:{'|'.join(branches)})"
