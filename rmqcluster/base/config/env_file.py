"""The one reader and editor of `.env` files. Values are literal: a `$` means nothing. The last line for a name wins."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from io import StringIO

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

BYTES_MAX = 256 * 1024

_LINE = re.compile(r"[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+")
_LINE_END = re.compile(r"\r\n?|\n")
# Joining files leaves byte order marks at the start of lines; copying from a web page leaves the others.
_INVISIBLE = "\ufeff\u200b\u200e\u2060"
# dotenv takes quadratic time over a run of spaces, so it gets a long one as its number, written in rare white space.
_SPACES = re.compile(r"[^\S\n]+")
_SPACES_MAX = 32
_NUMBERED = re.compile("\x1c[\x1d\x1e]+\x1f")
_DIGITS = str.maketrans("01", "\x1d\x1e")
_NAME = re.compile(r"[\w.\[\]/-]+")
_MEANT = re.compile(r"""\W*(?:(?i:export|setx?|env|declare -x)[\s:]+["']?)?([A-Z][A-Z0-9_]*)(?!\w)""", re.ASCII)
_ASSIGNMENT = re.compile(
    r"""(?P<head>[^=]*=)(?P<gap>[^\S\r\n]*)
    (?P<value>'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|(?<=\s)(?=\#)|(?:[^\S\r\n]*[^\s\#]|\#)*)(?P<tail>.*)""",
    re.DOTALL | re.VERBOSE,
)


@dataclass(frozen=True, slots=True, repr=False)
class Assignment:
    """`NAME=value`, from line `first` to line `last`."""

    name: str
    value: str
    first: int
    last: int
    is_cut: bool = False  # a comment follows a value without quotes


@dataclass(frozen=True, slots=True)
class BadLine:
    """A line that cannot be read. `name` is the variable that it seems to be about, and may be a piece of a secret."""

    number: int
    name: str
    problem: str


@dataclass(frozen=True, slots=True, repr=False)
class EnvFile:
    """What a file says."""

    assignments: tuple[Assignment, ...]
    bad_lines: tuple[BadLine, ...]

    @property
    def values(self) -> dict[str, str]:
        return {one.name: one.value for one in self.assignments}


def parse(content: bytes, name: str) -> EnvFile:
    """The content of the file `name`. Raises ConfigurationError only if it is not text at all."""
    text = files.decode(content)
    if "\0" in text:
        raise ConfigurationError(f"{name} contains a NUL byte; save the file as UTF-8")
    lines = (line.lstrip(_INVISIBLE) for line in _LINE_END.split(text))
    found = list(_entries("\n".join(lines), 1))
    return EnvFile(
        tuple(one for one in found if isinstance(one, Assignment)),
        tuple(one for one in found if isinstance(one, BadLine)),
    )


def _entries(text: str, number: int) -> Iterator[Assignment | BadLine]:
    # Imported here: most members have no .env and need not carry the parser in memory.
    from dotenv.parser import parse_stream

    short, restored = _shortened(text)
    for binding in parse_stream(StringIO(short)):
        whole, key, value = restored(binding.original.string), binding.key, binding.value
        key, value = key and restored(key), value and restored(value)
        own = whole.strip()
        first = number + whole[: len(whole) - len(whole.lstrip())].count("\n")
        number += whole.count("\n")
        if binding.error:
            line, *swallowed = own.split("\n")
            yield _bad(first, line)
            for offset, other in enumerate(swallowed, 1):  # an open quote must not hide the lines that follow it
                yield from _entries(other, first + offset)
        elif key is None:
            continue
        elif value is None:
            # A name alone sets nothing, as in `export NAME`.
            if _MEANT.match(key) and not re.fullmatch(r"\[?\w+\]?", key):
                yield _bad(first, own)
        elif files.UNDECODABLE.search(key + value):
            yield BadLine(first, key, "is not UTF-8 text; save the file as UTF-8")
        elif not _NAME.fullmatch(key):
            yield _bad(first, own)
        else:
            written = own.partition("=")[2].strip()
            is_cut = bool(value) and written != value and written.startswith(value)
            yield Assignment(key, value, first, first + own.count("\n"), is_cut)


def _shortened(text: str) -> tuple[str, Callable[[str], str]]:
    """The text without long runs of spaces, and what puts them back into any part of it."""
    runs: dict[str, str] = {}

    def numbered(run: re.Match[str]) -> str:
        if len(run[0]) <= _SPACES_MAX and "\x1c" not in run[0]:
            return run[0]
        number = f"\x1c{len(runs):b}\x1f".translate(_DIGITS)
        runs[number] = run[0]
        return number

    return _SPACES.sub(numbered, text), partial(_NUMBERED.sub, lambda number: runs[number[0]])


def _bad(number: int, line: str) -> BadLine:
    meant = _MEANT.match(line)
    has_quote = re.match(r"""(?:export\s+)?\w+\s*=\s*["']""", line)
    advice = "close its quote, and put nothing but a # comment after it" if has_quote else "fix or remove it"
    return BadLine(number, meant[1] if meant else "", f"is not NAME=value; {advice}")


def with_values(content: bytes, name: str, wanted: Mapping[str, str]) -> bytes:
    """The content with these values, each in its line or else in a new last one. Every other byte stays.

    Raises ConfigurationError if the file `name` has a line that cannot be read.
    """
    before = parse(content, name)
    if before.bad_lines:
        raise ConfigurationError(f"{name}: line {before.bad_lines[0].number} {before.bad_lines[0].problem}")
    text = files.decode(content)
    lines = _LINE.findall(text)
    ends = _LINE_END.findall(text)
    end = max(dict.fromkeys(ends), key=ends.count, default="\n")
    places = {one.name: one for one in before.assignments}
    added = ""
    for key, value in wanted.items():
        if place := places.get(key):
            span = slice(place.first - 1, place.last)
            lines[span] = [_replaced("".join(lines[span]), _quoted(value)), *[""] * (place.last - place.first)]
        else:
            added += f"{key}={_quoted(value)}{end}"
    text = "".join(lines)
    changed = files.encode(text + (end if added and text and text[-1] not in "\r\n" else "") + added, content)
    after = parse(changed, name)
    if after.bad_lines or after.values != {**before.values, **wanted}:
        raise ConfigurationError(f"{name} was not changed: {', '.join(wanted)} cannot be set in it; edit it by hand")
    return changed


def _replaced(line: str, value: str) -> str:
    found = _ASSIGNMENT.fullmatch(line)
    assert found is not None, "every assignment has an equals sign"
    # Quotes stay, and keep a new value from looking as if a # had cut it.
    quote = found["value"][:1] or ("'" if found["tail"].startswith("#") else "")
    if quote in ("'", '"') and value[0] not in "'\"":
        value = f"{quote}{value}{quote}"
    if not found["value"]:  # the gap belongs to the comment
        return f"{found['head']}{value}{found['gap']}{found['tail']}"
    space = " " if found["tail"].startswith("#") else ""
    return f"{found['head']}{found['gap']}{value}{space}{found['tail']}"


def _quoted(value: str) -> str:
    if re.fullmatch(r"[\w.,:/@%+=-]+", value, re.ASCII):
        return value
    if not re.search(r"['\\\r\n]", value):
        return f"'{value}'"
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\r", "\\r").replace("\n", "\\n")
    return f'"{escaped}"'
