"""Matches a name against the regular expression of a policy or a permission, in bounded time. Pure.

Python's `re` backtracks, and no thread can interrupt it: `^([a-z]+\\.?)+$` takes hours for a name of 38 characters.
So this module parses the pattern itself, and matches it without backtracking. It keeps all positions in the name that
the match can have reached as the bits of one integer, and each part of the pattern advances them all at once.

It understands the common part of RabbitMQ's dialect (Erlang's PCRE). For the rest, such as backreferences, the answer
is that it cannot decide.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

_BYTES_MAX = 65536  # RabbitMQ compiles no larger pattern.
_DEPTH_MAX = 40  # how deeply groups may be nested
# The most steps for one name, which take a few milliseconds. A pattern that lists 1,000 names needs about 1,000.
_STEPS_MAX = 2500
_ESCAPE = rb"\\(?:[dDsSwWfnrt]|x[0-9a-fA-F]{2}|[^0-9A-Za-z])"  # the escapes that Python and Erlang agree on
_REPEAT = rb"(?:[*+?]|\{\d{1,5}(?:,\d{0,5})?\})"
_PLAIN = rb"(?:[^\\\[(){|.^$*+?]|\\[^0-9A-Za-z])"  # a byte that stands for itself
# One token of a pattern: literal text, something that matches a single byte, an anchor, a quantifier, inline flags,
# the start or end of a group, or the bar between alternatives.
_TOKEN = re.compile(
    rb"(?P<text>(?:%b(?![*+?{]))+)" % _PLAIN
    + rb"|(?P<byte>%b|%b|\.|\{(?![\d,\s])|\[\^?+\]?+(?:%b|\[(?![:.=])|[^\\\[\]])*\])" % (_PLAIN, _ESCAPE, _ESCAPE)
    + rb"|(?P<anchor>[$^]|\\[AZzbB])|(?P<repeat>%b)\??|\(\?(?P<flags>[is]+)\)" % _REPEAT
    + rb"|(?P<open>\((?:\?(?:(?P<look><?[=!])|(?P<scoped>[is]*):|P?<\w+>)|(?![?*])))|(?P<close>\))|(?P<bar>\|)"
)
_IN_CLASS = re.compile(rb"(\\.)|([\[&~|])", re.DOTALL)
# What depends on the locale for a name that is not ASCII, since Erlang reads bytes above 127 as Latin-1.
_BY_LOCALE = re.compile(rb"\\[wWsSbB]|\(\?s*i")
_ALL_BYTES = bytes(range(256))


class _Undecided(Exception):
    """The match cannot be decided here: only Erlang can read the pattern, or it takes too many steps."""


@dataclass(frozen=True, slots=True)
class _Simple:
    """A part of a pattern that contains no other: literal text, one byte out of a set, or an anchor."""

    kind: Literal["text", "byte", "anchor"]
    value: bytes  # for "byte", a table for `bytes.translate` that gives "1" for a match and "0" otherwise


@dataclass(frozen=True, slots=True)
class _Group:
    """A group in parentheses, or the whole pattern. Each alternative is a sequence of parts."""

    alternatives: list[list["_Part"]]
    look: bytes = b""  # for a lookahead or lookbehind: =, !, <= or <!


@dataclass(frozen=True, slots=True)
class _Repeat:
    """A part with a quantifier. `most` is None if there is no upper bound."""

    part: "_Part"
    least: int
    most: int | None


_Part = _Simple | _Group | _Repeat


def pattern_matches(pattern: str, name: str) -> bool | None:
    """Tell whether the pattern matches anywhere in the name, byte by byte, as RabbitMQ would decide.

    Return None if that cannot be decided here.
    """
    try:
        parsed = _parsed(pattern)
        subject = name.encode()
        if parsed is None or (not subject.isascii() and _BY_LOCALE.search(pattern.encode())):
            return None
        return _Search(subject).finds(parsed)
    except (_Undecided, UnicodeError):
        return None


@lru_cache(maxsize=1024)
def _parsed(pattern: str) -> _Group | None:
    """Parse a pattern. Return None if it is invalid, too large, or uses syntax that is not understood here."""
    source = pattern.encode()
    if len(source) > _BYTES_MAX:
        return None
    try:
        group, end = _group(source + b")", 0, b"", 0)  # Read the whole pattern as one group.
    except (_Undecided, re.error):
        return None
    return group if end == len(source) + 1 else None


def _group(source: bytes, position: int, flags: bytes, depth: int, look: bytes = b"") -> tuple[_Group, int]:
    """Parse a group from `position` up to its closing parenthesis. Return it, and the position after that."""
    alternatives: list[list[_Part]] = [[]]
    while depth <= _DEPTH_MAX and (token := _TOKEN.match(source, position)):
        parts = alternatives[-1]
        position = token.end()
        if token["close"]:
            return _Group(alternatives, look), position
        if token["open"]:
            inner, position = _group(
                source, position, flags + (token["scoped"] or b""), depth + 1, token["look"] or b""
            )
            parts.append(inner)
        elif token["bar"]:
            alternatives.append([])
        elif token["flags"]:
            flags = bytes({*flags, *token["flags"]})
        elif token["repeat"]:
            # A second quantifier makes the first possessive, and the result then depends on the order of trying.
            if not parts or isinstance(parts[-1], _Repeat):
                raise _Undecided
            parts[-1] = _Repeat(parts[-1], *_bounds(token["repeat"]))
        else:
            parts += _simple(token, flags)
    raise _Undecided


def _bounds(repeat: bytes) -> tuple[int, int | None]:
    """Return the least and the most repetitions that a quantifier allows. None means no upper bound."""
    least, comma, most = {b"*": b"0,", b"+": b"1,", b"?": b"0,1"}.get(repeat, repeat[1:-1]).partition(b",")
    if most:
        return int(least), int(most)
    if comma:
        return int(least), None
    return int(least), int(least)


def _simple(token: re.Match[bytes], flags: bytes) -> list[_Simple]:
    """Return the parts for an anchor, a single byte or literal text. Case-insensitive text gives one for each byte."""
    if token["anchor"]:
        return [_Simple("anchor", token["anchor"])]
    if token["byte"]:
        return [_Simple("byte", _table(token["byte"], flags))]
    text = re.sub(rb"(?s)\\(.)", rb"\1", token["text"])
    if b"i" in flags:
        return [_Simple("byte", _table(re.escape(bytes([byte])), flags)) for byte in text]
    return [_Simple("text", text)]


@lru_cache(maxsize=1024)
def _table(atom: bytes, flags: bytes) -> bytes:
    """Return the translation table for something that matches a single byte, such as a character class.

    `re` is safe to use for that, because it cannot backtrack there.
    """
    if atom.startswith(b"["):
        if b"--" in atom:
            raise _Undecided
        # Escape the characters that Python reserves for set operations within a class.
        atom = b"[" + _IN_CLASS.sub(lambda match: match[1] or b"\\" + match[2], atom[1:])
    matching_bytes = set(re.findall(b"(?%b:%b)" % (flags, atom), _ALL_BYTES))
    return b"".join(b"1" if bytes([byte]) in matching_bytes else b"0" for byte in _ALL_BYTES)


class _Search:
    """Matches parsed patterns against one name, within a budget of steps.

    A set of positions is an integer, in which bit n stands for the position before byte n of the name.
    """

    def __init__(self, name: bytes) -> None:
        self._name = name
        self._steps = 0
        self._end = 1 << len(name)  # the position after the last byte
        self._everywhere = 2 * self._end - 1  # all positions
        self._masks: dict[bytes, int] = {}

    def finds(self, pattern: _Group) -> bool:
        """Tell whether the pattern matches, beginning at any position."""
        return bool(self._advance(pattern, self._everywhere))

    def _advance(self, part: _Part, starts: int) -> int:
        """Return the positions at which the part can end, if it begins at any of `starts`."""
        self._spend()
        if isinstance(part, _Repeat):
            return self._repeat(part, starts)
        if isinstance(part, _Group):
            return self._look(part, starts) if part.look else self._any(part, starts)
        if part.kind == "byte":
            return (starts & self._mask(part.value)) << 1
        if part.kind == "anchor":
            return starts & self._anchor(part.value)
        # For literal text, find each occurrence that begins between the lowest and the highest start.
        ends = 0
        search_end = starts.bit_length() - 1 + len(part.value)
        position = (starts & -starts).bit_length() - 2
        while (position := self._name.find(part.value, position + 1, search_end)) >= 0:
            self._spend()
            ends |= starts & (1 << position)
        return ends << len(part.value)

    def _spend(self) -> None:
        """Count one step. Raises _Undecided once the budget is used up."""
        self._steps += 1
        if self._steps > _STEPS_MAX:
            raise _Undecided

    def _any(self, group: _Group, starts: int) -> int:
        """Return the positions at which any of the group's alternatives can end."""
        ends = 0
        for parts in group.alternatives:
            if not parts:
                self._spend()
            reached = starts
            for part in parts:
                if not (reached := self._advance(part, reached)):
                    break
            ends |= reached
        return ends

    def _look(self, group: _Group, starts: int) -> int:
        """Return those of `starts` at which a lookahead or lookbehind holds."""
        if group.look.startswith(b"<"):
            matching = self._any(group, self._everywhere)
        else:
            matching = 0
            untried = starts
            while start := untried & -untried:  # the lowest set bit
                matching |= start if self._any(group, start) else 0
                untried ^= start
        return starts & (matching if group.look.endswith(b"=") else ~matching)

    def _repeat(self, repeat: _Repeat, starts: int) -> int:
        """Return the positions at which a repeated part can end."""
        part = repeat.part
        for _ in range(repeat.least):
            if not (starts := self._advance(part, starts)):
                return 0
        if repeat.most is None and isinstance(part, _Simple) and part.kind == "byte":
            mask = self._mask(part.value)
            # In this addition, the carry runs from each start to the end of its run of matching bytes.
            return starts | (((starts & mask) + mask) ^ mask)
        ends = new_ends = starts
        for _ in range(len(self._name) if repeat.most is None else repeat.most - repeat.least):
            if not (new_ends := self._advance(part, new_ends) & ~ends):
                break
            ends |= new_ends
        return ends

    def _mask(self, table: bytes) -> int:
        """Return the positions that come before a byte which this translation table matches."""
        if table not in self._masks:
            self._masks[table] = int(self._name.translate(table)[::-1] or b"0", 2)
        return self._masks[table]

    def _anchor(self, anchor: bytes) -> int:
        """Return the positions at which an anchor holds."""
        if anchor in (b"^", rb"\A"):
            return 1
        if anchor in (rb"\b", rb"\B"):
            word = self._mask(_table(rb"\w", b""))
            return word ^ (word << 1) if anchor == rb"\b" else ~(word ^ (word << 1))
        # `$` and `\Z` also hold before a final newline.
        return self._end | (self._end >> 1 if anchor != rb"\z" and self._name.endswith(b"\n") else 0)
