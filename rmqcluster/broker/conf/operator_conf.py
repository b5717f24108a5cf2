"""The operator's `rabbitmq.conf` and `conf.d`, read as the broker reads them, each setting with its place.

RabbitMQ reads the main file first and the others in the order of their names; if a key is set twice, the last one
wins. A file may `include` others, and a value `$(<FILE)` stands for the content of a file; both are relative to the
file that contains them. Measured on 3.10.8; later versions also accept values in single quotes, and 4.2
accepts several lines between triple quotes.
"""

import codecs
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.config.settings import Paths
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

_WORD = r"(?:\\\.|[A-Za-z0-9_-])+"
_MULTILINE = r"'''(?:(?!''').)*'''"
_ENTRY = re.compile(rf"(?:[^\n#=]*=[ \t]*{_MULTILINE})?[^\n]*\n", re.DOTALL)
_LINE = re.compile(
    rf"[ \t]*(?:(?P<key>{_WORD}(?:\.{_WORD})*)[ \t]*=[ \t]*(?P<text>{_MULTILINE}|'[^']*'|[^ \t#](?:[^#]*[^ \t#])?)"
    r"|include[ \t]*(?P<include>[A-Za-z0-9_.*/-]+))?[ \t]*(?:#.*)?",
    re.DOTALL,
)
_FROM_FILE = re.compile(r"\$\(<(?:\s+(?=\S))?(.+)\)")
_SECRET = re.compile(r"pass|secret|token|credential|key(?!file)|ur[il]|header|params|cookie", re.IGNORECASE)
_SECRET_VALUE = re.compile(r"\$\(|://[^/]*@|password\s*=", re.IGNORECASE)  # a reference, a URL or a connection string
ENCODING = "latin-1"  # bytes pass through as they are


@dataclass(frozen=True, slots=True)
class ConfSetting:
    """One `key = value` of the operator. `text` is the value as written, with file names made absolute."""

    file: Path
    line: int
    key: str
    text: str

    @property
    def value(self) -> str:
        if re.fullmatch(_MULTILINE, self.text, re.DOTALL):
            return self.text.strip("'\r\n")
        quoted = len(self.text) > 1 and self.text[0] == self.text[-1] == "'"
        return self.text[1:-1] if quoted else self.text

    @property
    def is_secret(self) -> bool:
        """May its value be a secret, or stand for one?"""
        return _SECRET.search(self.key) is not None or _SECRET_VALUE.search(self.text) is not None

    @property
    def shown(self) -> str:
        """For a message: the key, and the value unless it may be a secret."""
        text = self.text.encode(ENCODING).decode("utf-8", "replace")
        return self.key if self.is_secret else f"{self.key} = {printable(text, 80)}"

    @property
    def place(self) -> str:
        """Where an operator finds it."""
        return f"{self.file} line {self.line}"


def read(paths: Paths) -> tuple[ConfSetting, ...]:
    """Every setting, in the order in which they apply. Raises ConfigurationError naming file and line."""
    main = main_file(paths.config_file)
    first = [main] if main is not None and not is_erlang(main) else []
    return tuple(one for file in (*first, *_further_files(paths.config_files)) for one in _settings(file, ()))


def written_in(file: Path, content: bytes) -> tuple[ConfSetting, ...]:
    """The settings in one version of a file, without those that it includes. Raises ConfigurationError."""
    lines = _lines(file, cleaned(file, content))
    return tuple(ConfSetting(file, number, found["key"], found["text"]) for number, found in lines if found["key"])


def find(settings: Iterable[ConfSetting], key: str) -> ConfSetting | None:
    """The setting that applies for this key; None if the operator does not set it."""
    return next((one for one in reversed(tuple(settings)) if one.key == key), None)


def place_in_words(settings: Iterable[ConfSetting], reason: str) -> str:
    """The place of the setting that the broker's error names; "" if it names none."""
    named = set(re.findall(r"[\w.-]+", reason))
    found = next((one for one in reversed(tuple(settings)) if one.key in named), None)
    return f" ({found.place})" if found else ""


def main_file(path: Path) -> Path | None:
    """The file that the broker reads for RABBITMQ_CONFIG_FILE, which may have no extension."""
    candidates = (path, Path(f"{path}.config"), Path(f"{path}.conf"))
    return next((file for file in candidates if file.is_file()), None)


def advanced_file(paths: Paths) -> Path | None:
    """The file of Erlang terms that overrides everything else: the main file itself if it is in the old format."""
    main = main_file(paths.config_file)
    found = main if main is not None and is_erlang(main) else paths.advanced_config
    return found if found.is_file() else None


def is_erlang(file: Path) -> bool:
    """Is it in the old format, Erlang terms? Then it replaces `advanced.config`."""
    if file.suffix in (".conf", ".config"):
        return file.suffix == ".config"
    return re.match(r"(?:\s|%.*)*+\[", read_text(file)) is not None


def read_text(file: Path) -> str:
    """Raises ConfigurationError naming the file."""
    return cleaned(file, files.read_bytes(file))


def cleaned(file: Path, content: bytes) -> str:
    """The bytes as RabbitMQ needs them: no byte order mark, no UTF-16, and lines that end with a line feed.

    Bytes that are no UTF-8 stay, as RabbitMQ accepts them in comments. Raises ConfigurationError naming the file.
    """
    text = files.decode(content)
    if "\0" in text or content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = files.as_text(content, str(file))
    if "\n" not in text:
        text = text.replace("\r", "\n")
    return text.encode("utf-8", "surrogateescape").decode(ENCODING)


def needs_cleaning(file: Path) -> bool:
    """Would RabbitMQ stumble over the way in which this file was saved?"""
    return file.is_file() and read_text(file).encode(ENCODING) != files.read_bytes(file)


def _further_files(pattern: Path) -> list[Path]:
    """A directory stands for all files in it, whatever their names."""
    return _matching(pattern, "*") if pattern.is_dir() else _matching(pattern.parent, pattern.name)


def _matching(directory: Path, pattern: str) -> list[Path]:
    try:
        return sorted(file for file in directory.iterdir() if fnmatchcase(file.name, pattern) and file.is_file())
    except FileNotFoundError:
        return []
    except OSError as error:
        raise ConfigurationError(f"{directory}: {error.strerror}. Its files could not be listed.") from error


def _entries(text: str) -> Iterator[tuple[int, str]]:
    """Each line with its number; a multiline value continues its first line."""
    number = 1
    for entry in _ENTRY.findall(text + "\n"):
        yield number, entry[:-1]
        number += entry.count("\n")


def _lines(file: Path, text: str) -> Iterator[tuple[int, re.Match[str]]]:
    for number, line in _entries(text):
        found = _LINE.fullmatch(line.removesuffix("\r"))
        if found is None:  # the line itself may hold a password
            raise ConfigurationError(f"{file}: syntax error in line {number}, which is not `key = value`. Correct it.")
        yield number, found


def _settings(file: Path, within: tuple[Path, ...]) -> Iterator[ConfSetting]:
    if file.resolve() in map(Path.resolve, within):
        raise ConfigurationError(f"{within[-1]}: includes {file}, which includes it. Remove one of the two.")
    for number, found in _lines(file, read_text(file)):
        if found["include"]:
            included = file.parent / found["include"]
            for one in _matching(included.parent, included.name):
                yield from _settings(one, (*within, file))
        elif found["key"]:
            from_file = _FROM_FILE.fullmatch(found["text"])
            text = f"$(<{file.parent / from_file[1]})" if from_file else found["text"]
            yield ConfSetting(file, number, found["key"], text)
