"""Policy patterns that list queues by name, small enough for RabbitMQ to compile. Pure."""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby
from os.path import commonprefix

from rmqcluster.cluster.core.versions import is_older

NAMES_MAX = 100  # in one list
# RabbitMQ 4.3.5 accepts no longer pattern, and 4.2.5 has no such limit. The releases between them may have it.
_BYTES_MAX, _LIMITED_SINCE = 1024, "4.2.6"
_COMPILED_BYTES_MAX = 56_000  # of PCRE's 65,535; the rest is for what `_compiled_bytes` cannot foresee
_DEPTH_MAX = 20  # of groups in groups; PCRE allows 250
_END = r"(?![\s\S])"  # `$` would also match before a final line break
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_SPARING = re.compile(r"\^\(\?!\(\?:(?:\\.|[^\\])*?\)\(\?!\[\\s\\S\]\)\)\[\\s\\S\]\*\?\(\?:", re.DOTALL)


def exactly(names: Collection[str]) -> Iterator[tuple[str, list[str]]]:
    """Patterns that together match these names and no others, each with its share of them. They fit any release."""
    share: list[str] = []
    for name in sorted(names):
        if share and (len(share) == NAMES_MAX or not _is_short(_only([*share, name]))):
            yield _only(share), share
            share = []
        share.append(name)
    if share:
        yield _only(share), share


def sparing(pattern: str, names: Collection[str]) -> str:
    """A pattern that matches the same, but for these names. With very many it may not fit: see `fits`."""
    if not names:
        return pattern
    ordered = sorted(set(names))
    plain, factored = (
        rf"^(?!{any_name}{_END})[\s\S]*?(?:{pattern})"
        for any_name in (_listed(ordered), _factored(ordered, _DEPTH_MAX))
    )
    return plain if _is_short(plain) else factored


def respared(old: str, pattern: str) -> str:
    """`pattern`, but for the names that `old` spares."""
    prefix = _SPARING.match(old)
    return f"{prefix[0]}{pattern})" if prefix else pattern


def listed_in(pattern: str) -> list[str] | None:
    """The names in a pattern from `exactly`; None for any other."""
    inner = pattern.removeprefix("^(?:").removesuffix(f"){_END}")
    names = [_ESCAPED.sub(r"\1", name) for name in re.findall(r"(?:\\.|[^\\|])+", inner, re.DOTALL)]
    return names if pattern == _only(names) else None


def fits(pattern: str, version: str = "0.0.0") -> bool:
    """Does that release of RabbitMQ accept a pattern that was made here? By default, one without a limit of its own."""
    return _compiled_bytes(pattern) <= _COMPILED_BYTES_MAX and (is_older(version, _LIMITED_SINCE) or _is_short(pattern))


def _is_short(pattern: str) -> bool:
    return len(pattern.encode(errors="replace")) <= _BYTES_MAX


def _only(names: Sequence[str]) -> str:
    return f"^{_listed(names)}{_END}"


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
