"""Reads a `.dockerignore`, and matches paths against it as `docker build` does.

The matcher of the `docker` package cannot be used, because it differs: it ignores case, has no escapes, reads `[^a]` as
"^ or a", and lets `**/data` miss `a/b/data/file`.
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
_MEMBER = r"(?:\\.|[^\\\]-])"  # one character inside [brackets]
# One token of a pattern: `**`, a class in brackets, an escaped character, or any other character.
_TOKEN = re.compile(rf"(?:\*\*/?)+|\[\^?(?:{_MEMBER}(?:-{_MEMBER})?)+\]|\\.|.")
_LITERAL = re.compile(r"[^*?\[\\]*")


@dataclass(frozen=True, slots=True)
class _Pattern:
    expression: re.Pattern[str]  # matches a path, and everything below it
    head: str  # the pattern's text up to its first wildcard
    is_exception: bool  # the line begins with `!`


@dataclass(frozen=True, slots=True)
class IgnoreFile:
    """The patterns of a `.dockerignore`. Paths are relative to that file's directory."""

    patterns: tuple[_Pattern, ...] = ()

    def excludes(self, path: Path) -> bool:
        """Tell whether the path is excluded. The last pattern that matches decides."""
        last_match = next(
            (pattern for pattern in reversed(self.patterns) if pattern.expression.fullmatch(str(path))), None
        )
        return last_match is not None and not last_match.is_exception

    def may_except_below(self, directory: Path) -> bool:
        """Tell whether an exception, a pattern with `!`, could match something inside the directory."""
        prefix = f"{directory}/"
        heads = (pattern.head for pattern in self.patterns if pattern.is_exception)
        return any(head.startswith(prefix) or prefix.startswith(head) for head in heads)


def read(directory: Path) -> IgnoreFile:
    """Read the directory's `.dockerignore`. If there is none, nothing is excluded.

    Raises ConfigurationError for a file that cannot be read, or an invalid pattern.
    """
    patterns = []
    for where, line in lines(directory / NAME):
        text = cleaned(line.removeprefix("!").strip())
        try:
            expression = re.compile(f"{translate(text)}(?:/.*)?", re.DOTALL)
        except (ValueError, re.error):
            advice = "complete it, or put \\ before a [ or \\ that is part of a name"
            raise ConfigurationError(f"{where}: {printable(line, 100)} is not a pattern; {advice}") from None
        patterns.append(_Pattern(expression, _LITERAL.findall(text)[0], line.startswith("!")))
    return IgnoreFile(tuple(patterns))


def lines(file: Path) -> Iterator[tuple[str, str]]:
    """Yield each line of the file that is neither empty nor a comment, as its place for error messages and its text.

    A missing file has no lines. Raises ConfigurationError if the file cannot be read.
    """
    text = files.read_text(file) if os.path.lexists(file) else ""
    for number, line in enumerate(text.split("\n"), 1):
        if line.strip() and not line.startswith("#"):
            yield f"{printable(str(file), 400)}, line {number}", line.strip()


def cleaned(path: str) -> str:
    """Normalise a path or pattern as Docker does, so that `/a`, `./a` and `a/` all become `a`."""
    return path and (posixpath.normpath(path).lstrip("/") or ".")


def translate(pattern: str) -> str:
    """Translate a pattern into a regular expression. Raises ValueError if it is empty or incomplete."""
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
    """Translate one token of a pattern into a regular expression."""
    if token.startswith("**"):
        return "(?:.*/)?"
    if token.startswith("["):
        members = re.findall(r"\\.|.", token[1:-1])
        return f"[{''.join(char if char in ('^', '-') else re.escape(char[-1]) for char in members)}]"
    return {"*": "[^/]*", "?": "[^/]"}.get(token) or re.escape(token[-1])
