"""Reads and edits `.env` files, for all of rmqcluster.

Values are literal, so a `$` expands nothing. If a name is assigned more than once, its last line wins.
"""

import codecs
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from io import StringIO

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

BYTES_MAX = 256 * 1024

_LINE = re.compile(r"[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+")
_LINE_END = re.compile(r"\r\n?|\n")
# These are ignored at the start of a line. Concatenating files leaves byte order marks there, and copying from a
# web page leaves the others.
_INVISIBLE = "\ufeff\u200b\u200e\u2060"
_NAME = re.compile(r"[\w.\[\]/-]+")
# Finds the variable that an unreadable line was probably meant to set, as in `setx NAME value`.
_INTENDED_NAME = re.compile(r"""\W*(?:(?i:export|setx?|env|declare -x)[\s:]+["']?)?([A-Z][A-Z0-9_]*)(?!\w)""", re.ASCII)
# Splits an assignment into `NAME=`, the white space after that, the value, and the rest, such as a comment.
_ASSIGNMENT = re.compile(
    r"""(?P<head>[^=]*=)(?P<gap>[^\S\r\n]*)
    (?P<value>'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|(?<=\s)(?=\#)|(?:[^\S\r\n]*[^\s\#]|\#)*)(?P<tail>.*)""",
    re.DOTALL | re.VERBOSE,
)


@dataclass(frozen=True, slots=True, repr=False)
class Assignment:
    """One `NAME=value`, which spans the lines `first` to `last`, counted from 1."""

    name: str
    value: str
    first: int
    last: int
    is_cut: bool = False  # whether a comment follows an unquoted value, so that a # may have cut the value short


@dataclass(frozen=True, slots=True)
class BadLine:
    """A line that cannot be read.

    `name` is the variable that the line seems to set. Do not show it, because it may really be a piece of a secret.
    """

    number: int
    name: str
    problem: str


@dataclass(frozen=True, slots=True, repr=False)
class EnvFile:
    """The parsed content of a `.env` file."""

    assignments: tuple[Assignment, ...]
    bad_lines: tuple[BadLine, ...]

    @property
    def values(self) -> dict[str, str]:
        return {assignment.name: assignment.value for assignment in self.assignments}


def parse(content: bytes, name: str) -> EnvFile:
    """Parse the `content` of the file `name`.

    Raises ConfigurationError if it is not UTF-8 text. A line that cannot be read becomes a `BadLine`.
    """
    lines = (line.lstrip(_INVISIBLE) for line in files.as_text(content, name).split("\n"))
    entries = list(_entries("\n".join(lines), 1))
    return EnvFile(
        tuple(entry for entry in entries if isinstance(entry, Assignment)),
        tuple(entry for entry in entries if isinstance(entry, BadLine)),
    )


def _entries(text: str, line_number: int) -> Iterator[Assignment | BadLine]:
    """Yield the assignments and bad lines of a text whose first line has the number `line_number`."""
    # This is imported here because most members have no .env, and need not keep the parser in memory.
    from dotenv.parser import parse_stream

    for binding in parse_stream(StringIO(text)):
        source = binding.original.string
        key = binding.key
        value = binding.value
        statement = source.strip()
        first_line = line_number + source[: len(source) - len(source.lstrip())].count("\n")
        line_number += source.count("\n")
        if binding.error:
            line, *swallowed = statement.split("\n")
            yield _bad_line(first_line, line)
            # An unclosed quote must not hide the lines that follow it.
            for offset, later_line in enumerate(swallowed, 1):
                yield from _entries(later_line, first_line + offset)
        elif key is None:
            continue
        elif value is None:
            # A bare name, as in `export NAME`, sets nothing and is allowed. Report only a mistyped assignment.
            if _INTENDED_NAME.match(key) and not re.fullmatch(r"\[?\w+\]?", key):
                yield _bad_line(first_line, statement)
        elif not _NAME.fullmatch(key):
            yield _bad_line(first_line, statement)
        else:
            raw_value = statement.partition("=")[2].strip()
            is_cut = bool(value) and raw_value != value and raw_value.startswith(value)
            yield Assignment(key, value, first_line, first_line + statement.count("\n"), is_cut)


def _bad_line(number: int, line: str) -> BadLine:
    """Describe a line that is not `NAME=value`, with advice on fixing it."""
    meant = _INTENDED_NAME.match(line)
    has_quote = re.match(r"""(?:export\s+)?\w+\s*=\s*["']""", line)
    advice = "close its quote, and put nothing but a # comment after it" if has_quote else "fix or remove it"
    return BadLine(number, meant[1] if meant else "", f"is not NAME=value; {advice}")


def with_values(content: bytes, name: str, wanted: Mapping[str, str]) -> bytes:
    """Return the content of the file `name` with the `wanted` values set, and every other byte unchanged.

    A variable that the file already assigns is changed in place, and any other is appended. Raises ConfigurationError
    if the file has an unreadable line, or if the result would not read back as intended.
    """
    before = parse(content, name)
    if before.bad_lines:
        raise ConfigurationError(f"{name}: line {before.bad_lines[0].number} {before.bad_lines[0].problem}")
    text = files.decode(content, name)
    lines = _LINE.findall(text)
    line_ends = _LINE_END.findall(text)
    line_end = max(dict.fromkeys(line_ends), key=line_ends.count, default="\n")  # the file's most common one
    assignments = {assignment.name: assignment for assignment in before.assignments}
    added = ""
    for key, value in wanted.items():
        if existing := assignments.get(key):
            span = slice(existing.first - 1, existing.last)
            # Pad with empty items, so that the line numbers of later assignments stay valid.
            lines[span] = [_replaced("".join(lines[span]), _quoted(value)), *[""] * (existing.last - existing.first)]
        else:
            added += f"{key}={_quoted(value)}{line_end}"
    text = "".join(lines)
    if added and text and text[-1] not in "\r\n":
        text += line_end
    changed = (text + added).encode("utf-8-sig" if content.startswith(codecs.BOM_UTF8) else "utf-8")
    after = parse(changed, name)
    if after.bad_lines or after.values != {**before.values, **wanted}:
        raise ConfigurationError(f"{name} was not changed: {', '.join(wanted)} cannot be set in it; edit it by hand")
    return changed


def _replaced(line: str, value: str) -> str:
    """Return an assignment with `value` in place of its old one. Its spacing and comment are kept."""
    match = _ASSIGNMENT.fullmatch(line)
    assert match is not None, "every assignment has an equals sign"
    # Keep the old value's quotes. If a comment follows an empty value, add quotes, so that the new value does not
    # look as if the # had cut it short.
    quote = match["value"][:1] or ("'" if match["tail"].startswith("#") else "")
    if quote in ("'", '"') and value[0] not in "'\"":
        value = f"{quote}{value}{quote}"
    if not match["value"]:  # The white space then belongs to the comment.
        return f"{match['head']}{value}{match['gap']}{match['tail']}"
    space = " " if match["tail"].startswith("#") else ""
    return f"{match['head']}{match['gap']}{value}{space}{match['tail']}"


def _quoted(value: str) -> str:
    """Return a value as it has to be written in the file: bare, in single quotes, or escaped in double quotes."""
    if re.fullmatch(r"[\w.,:/@%+=-]+", value, re.ASCII):
        return value
    if not re.search(r"['\\\r\n]", value):
        return f"'{value}'"
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\r", "\\r").replace("\n", "\\n")
    return f'"{escaped}"'
