"""A `.dockerignore`, with the meaning that `docker build` gives it.

The matcher of the `docker` package differs: it ignores case, has no escapes, reads `[^a]` as "^ or a", and lets
`**/data` miss `a/b/data/file`.
"""

import os
import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

NAME = ".dockerignore"
_MEMBER = r"(?:\\.|[^\\\]-])"
_TOKEN = re.compile(rf"(?:\*\*/?)+|\[\^?(?:{_MEMBER}(?:-{_MEMBER})?)+\]|\\.|.")
_LITERAL = re.compile(r"[^*?\[\\]*")


@dataclass(frozen=True, slots=True)
class _Pattern:
    expression: re.Pattern[str]  # for a path, and all below it
    head: str  # up to the first wildcard
    is_exception: bool


@dataclass(frozen=True, slots=True)
class IgnoreFile:
    """Paths are relative to the file's directory."""

    patterns: tuple[_Pattern, ...] = ()

    def excludes(self, path: Path) -> bool:
        last = next((one for one in reversed(self.patterns) if one.expression.fullmatch(str(path))), None)
        return last is not None and not last.is_exception

    def may_except_below(self, directory: Path) -> bool:
        prefix = f"{directory}/"
        heads = (pattern.head for pattern in self.patterns if pattern.is_exception)
        return any(head.startswith(prefix) or prefix.startswith(head) for head in heads)


def read(directory: Path) -> IgnoreFile:
    """Without the file, nothing is excluded. Raises ConfigurationError."""
    patterns = []
    for where, line in lines(directory / NAME):
        text = cleaned(line.removeprefix("!").strip())
        try:
            expression = re.compile(f"{_expression(text)}(?:/.*)?", re.DOTALL)
        except (ValueError, re.error):
            advice = "complete it, or put \\ before a [ or \\ that is part of a name"
            raise ConfigurationError(f"{where}: {printable(line, 100)} is not a pattern; {advice}") from None
        patterns.append(_Pattern(expression, _LITERAL.findall(text)[0], line.startswith("!")))
    return IgnoreFile(tuple(patterns))


def lines(file: Path) -> Iterator[tuple[str, str]]:
    """The place and the text of each that is no comment. Raises ConfigurationError."""
    text = files.as_text(files.read_bytes(file), str(file), replace=True) if os.path.lexists(file) else ""
    for number, line in enumerate(text.split("\n"), 1):
        if line.strip() and not line.startswith("#"):
            yield f"{printable(str(file), 400)}, line {number}", line.strip()


def cleaned(path: str) -> str:
    """`/a`, `./a` and `a/` all mean `a`."""
    return path and (posixpath.normpath(path).lstrip("/") or ".")


def _expression(pattern: str) -> str:
    """Raises ValueError."""
    tokens = _TOKEN.findall(pattern)
    if not tokens or {"[", "\\"} & set(tokens):
        raise ValueError(pattern)
    parts = [_translated(token) for token in tokens]
    if tokens[-1].startswith("**"):
        parts[-1] = ".*"
    elif tokens[0] == "**" and _LITERAL.fullmatch(pattern[2:]):  # Docker reads `**.pem` as a suffix
        parts[0] = ".*"
    return "".join(parts)


def _translated(token: str) -> str:
    if token.startswith("**"):
        return "(?:.*/)?"
    if token.startswith("["):
        members = re.findall(r"\\.|.", token[1:-1])
        return f"[{''.join(one if one in ('^', '-') else re.escape(one[-1]) for one in members)}]"
    return {"*": "[^/]*", "?": "[^/]"}.get(token) or re.escape(token[-1])
