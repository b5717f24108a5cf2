"""Matches a name against the regular expression of a policy or a permission, in bounded time. Pure.

Python's `re` backtracks, and no thread can interrupt it: `^([a-z]+\\.?)+$` takes hours for a name of 38 characters.
Here each part of a pattern advances all positions in the name at once, which are the bits of one integer.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

_BYTES_MAX = 65536  # RabbitMQ compiles no pattern that is larger
_DEPTH_MAX = 40
_STEPS_MAX = 2500  # for one name: some milliseconds. A list of 1,000 names needs about 1,000
_ESCAPE = rb"\\(?:[dDsSwWfnrt]|x[0-9a-fA-F]{2}|[^0-9A-Za-z])"  # those that mean the same to Python and to Erlang
_REPEAT = rb"(?:[*+?]|\{\d{1,5}(?:,\d{0,5})?\})"
_PLAIN = rb"(?:[^\\\[(){|.^$*+?]|\\[^0-9A-Za-z])"
_TOKEN = re.compile(
    rb"(?P<text>(?:%b(?![*+?{]))+)" % _PLAIN
    + rb"|(?P<byte>%b|%b|\.|\{(?![\d,\s])|\[\^?+\]?+(?:%b|\[(?![:.=])|[^\\\[\]])*\])" % (_PLAIN, _ESCAPE, _ESCAPE)
    + rb"|(?P<anchor>[$^]|\\[AZzbB])|(?P<repeat>%b)\??|\(\?(?P<flags>[is]+)\)" % _REPEAT
    + rb"|(?P<open>\((?:\?(?:(?P<look><?[=!])|(?P<scoped>[is]*):|P?<\w+>)|(?![?*])))|(?P<close>\))|(?P<bar>\|)"
)
_IN_CLASS = re.compile(rb"(\\.)|([\[&~|])", re.DOTALL)
_BY_LOCALE = re.compile(rb"\\[wWsSbB]|\(\?s*i")  # Erlang takes bytes above 127 for Latin-1
_ALL_BYTES = bytes(range(256))


class _Undecided(Exception):
    """Only Erlang can read the pattern, or it takes too many steps."""


@dataclass(frozen=True, slots=True)
class _Simple:
    kind: Literal["text", "byte", "anchor"]
    value: bytes  # of a byte: the table that translates those that fit to "1", and the others to "0"


@dataclass(frozen=True, slots=True)
class _Group:
    alternatives: list[list["_Part"]]
    look: bytes = b""  # =, !, <= or <!


@dataclass(frozen=True, slots=True)
class _Repeat:
    part: "_Part"
    least: int
    most: int | None


_Part = _Simple | _Group | _Repeat


def pattern_matches(pattern: str, name: str) -> bool | None:
    """As RabbitMQ matches a policy or a permission, byte by byte. None if that cannot be decided here."""
    try:
        parsed, subject = _parsed(pattern), name.encode()
        if parsed is None or (not subject.isascii() and _BY_LOCALE.search(pattern.encode())):
            return None
        return _Search(subject).finds(parsed)
    except (_Undecided, UnicodeError):
        return None


@lru_cache(maxsize=1024)
def _parsed(pattern: str) -> _Group | None:
    source = pattern.encode()
    try:
        whole, end = _group(source + b")", 0, b"", 0) if len(source) <= _BYTES_MAX else (None, 0)
    except (_Undecided, re.error):
        return None
    return whole if end == len(source) + 1 else None


def _group(source: bytes, at: int, flags: bytes, depth: int, look: bytes = b"") -> tuple[_Group, int]:
    """Reads up to its closing parenthesis, and returns the position after that."""
    alternatives: list[list[_Part]] = [[]]
    while depth <= _DEPTH_MAX and (token := _TOKEN.match(source, at)):
        parts, at = alternatives[-1], token.end()
        if token["close"]:
            return _Group(alternatives, look), at
        if token["open"]:
            inner, at = _group(source, at, flags + (token["scoped"] or b""), depth + 1, token["look"] or b"")
            parts.append(inner)
        elif token["bar"]:
            alternatives.append([])
        elif token["flags"]:
            flags = bytes({*flags, *token["flags"]})
        elif token["repeat"]:
            if not parts or isinstance(parts[-1], _Repeat):  # possessive, which depends on the order of trying
                raise _Undecided
            parts[-1] = _Repeat(parts[-1], *_bounds(token["repeat"]))
        else:
            parts += _simple(token, flags)
    raise _Undecided


def _bounds(repeat: bytes) -> tuple[int, int | None]:
    least, comma, most = {b"*": b"0,", b"+": b"1,", b"?": b"0,1"}.get(repeat, repeat[1:-1]).partition(b",")
    return int(least), int(most) if most else None if comma else int(least)


def _simple(token: re.Match[bytes], flags: bytes) -> list[_Simple]:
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
    """`re` is safe for what matches a single byte."""
    if atom.startswith(b"["):
        if b"--" in atom:
            raise _Undecided
        atom = b"[" + _IN_CLASS.sub(lambda part: part[1] or b"\\" + part[2], atom[1:])  # Python reserves these
    fitting = set(re.findall(b"(?%b:%b)" % (flags, atom), _ALL_BYTES))
    return b"".join(b"1" if bytes([byte]) in fitting else b"0" for byte in _ALL_BYTES)


class _Search:
    """Bit n of a set of positions stands for the place before byte n of the name."""

    def __init__(self, name: bytes) -> None:
        self._name, self._steps = name, 0
        self._end = 1 << len(name)
        self._everywhere = 2 * self._end - 1
        self._masks: dict[bytes, int] = {}

    def finds(self, pattern: _Group) -> bool:
        return bool(self._advance(pattern, self._everywhere))

    def _advance(self, part: _Part, starts: int) -> int:
        """Where the part can end if it begins at any of `starts`."""
        self._spend()
        if isinstance(part, _Repeat):
            return self._repeat(part, starts)
        if isinstance(part, _Group):
            return self._look(part, starts) if part.look else self._any(part, starts)
        if part.kind == "byte":
            return (starts & self._mask(part.value)) << 1
        if part.kind == "anchor":
            return starts & self._anchor(part.value)
        ends, last = 0, starts.bit_length() - 1 + len(part.value)
        at = (starts & -starts).bit_length() - 2
        while (at := self._name.find(part.value, at + 1, last)) >= 0:
            self._spend()
            ends |= starts & (1 << at)
        return ends << len(part.value)

    def _spend(self) -> None:
        self._steps += 1
        if self._steps > _STEPS_MAX:
            raise _Undecided

    def _any(self, group: _Group, starts: int) -> int:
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
        if group.look.startswith(b"<"):
            fitting = self._any(group, self._everywhere)
        else:
            fitting, left = 0, starts
            while start := left & -left:
                fitting |= start if self._any(group, start) else 0
                left ^= start
        return starts & (fitting if group.look.endswith(b"=") else ~fitting)

    def _repeat(self, repeat: _Repeat, starts: int) -> int:
        part = repeat.part
        for _ in range(repeat.least):
            if not (starts := self._advance(part, starts)):
                return 0
        if repeat.most is None and isinstance(part, _Simple) and part.kind == "byte":
            mask = self._mask(part.value)
            return starts | (((starts & mask) + mask) ^ mask)  # the carry runs to the end of each run of such bytes
        ends = new = starts
        for _ in range(len(self._name) if repeat.most is None else repeat.most - repeat.least):
            if not (new := self._advance(part, new) & ~ends):
                break
            ends |= new
        return ends

    def _mask(self, table: bytes) -> int:
        if table not in self._masks:
            self._masks[table] = int(self._name.translate(table)[::-1] or b"0", 2)
        return self._masks[table]

    def _anchor(self, anchor: bytes) -> int:
        if anchor in (b"^", rb"\A"):
            return 1
        if anchor in (rb"\b", rb"\B"):
            word = self._mask(_table(rb"\w", b""))
            return word ^ (word << 1) if anchor == rb"\b" else ~(word ^ (word << 1))
        return self._end | (self._end >> 1 if anchor != rb"\z" and self._name.endswith(b"\n") else 0)
