"""Parses the operator's `rabbitmq.conf` and `conf.d` as the broker would, and keeps each setting's file and line.

RabbitMQ reads the main file first, and then the others in the order of their names. If a key is set twice, the last
value wins. A file may `include` others, and a value `$(<FILE)` stands for the content of a file. Both kinds of path are
relative to the file that contains them.

These rules were measured on RabbitMQ 3.10.8. Later versions also accept values in single quotes, and 4.2 accepts
several lines between triple quotes.
"""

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
# One line or, if its value is in triple quotes, all the lines of that setting.
_ENTRY = re.compile(rf"(?:[^\n#=]*=[ \t]*{_MULTILINE})?[^\n]*\n", re.DOTALL)
# A valid entry: `key = value`, an `include` or nothing, and then an optional comment.
_LINE = re.compile(
    rf"[ \t]*(?:(?P<key>{_WORD}(?:\.{_WORD})*)[ \t]*=[ \t]*(?P<text>{_MULTILINE}|'[^']*'|[^ \t#](?:[^#]*[^ \t#])?)"
    r"|include[ \t]*(?P<include>[A-Za-z0-9_.*/-]+))?[ \t]*(?:#.*)?",
    re.DOTALL,
)
_FROM_FILE = re.compile(r"\$\(<(?:\s+(?=\S))?(.+)\)")
# The keys whose values may be secret.
_SECRET = re.compile(r"pass|secret|token|credential|key(?!file)|ur[il]|header|params|cookie", re.IGNORECASE)
# The values that may be secret under any key: a reference, a URL with a login, or a connection string.
_SECRET_VALUE = re.compile(r"\$\(|://[^/]*@|password\s*=", re.IGNORECASE)
ENCODING = "latin-1"  # maps each byte to one character, so that any bytes can be written back unchanged


@dataclass(frozen=True, slots=True)
class ConfSetting:
    """One `key = value` in the operator's files.

    `text` is the value as it is written, with its quotes, except that the path in `$(<FILE)` is made absolute.
    """

    file: Path
    line: int
    key: str
    text: str

    @property
    def value(self) -> str:
        """The value without its quotes."""
        if re.fullmatch(_MULTILINE, self.text, re.DOTALL):
            return self.text.strip("'\r\n")
        is_quoted = len(self.text) > 1 and self.text[0] == self.text[-1] == "'"
        return self.text[1:-1] if is_quoted else self.text

    @property
    def is_secret(self) -> bool:
        """Whether the value may be a secret, or refer to one."""
        return _SECRET.search(self.key) is not None or _SECRET_VALUE.search(self.text) is not None

    @property
    def shown(self) -> str:
        """The setting as a message may quote it: `key = value`, or only the key if the value may be a secret."""
        text = self.text.encode(ENCODING).decode("utf-8", "replace")
        return self.key if self.is_secret else f"{self.key} = {printable(text, 80)}"

    @property
    def place(self) -> str:
        """The file and the line number, for a message."""
        return f"{self.file} line {self.line}"


def read(paths: Paths) -> tuple[ConfSetting, ...]:
    """Return the settings in the operator's rabbitmq.conf and conf.d, in the order in which the broker applies them.

    Files of Erlang terms are not included: neither advanced.config, nor a main file in that old format. Raises
    ConfigurationError if a file is unreadable or invalid. The message names the file, and the line of a syntax error.
    """
    main = main_file(paths.config_file)
    main_files = [main] if main is not None and not is_erlang(main) else []
    return tuple(
        setting for file in (*main_files, *_further_files(paths.config_files)) for setting in _settings(file, ())
    )


def written_in(file: Path, content: bytes) -> tuple[ConfSetting, ...]:
    """Parse `content` as a version of `file`, and return its settings without following any `include`.

    Raises ConfigurationError if the content is invalid.
    """
    lines = _lines(file, cleaned(file, content))
    return tuple(ConfSetting(file, number, match["key"], match["text"]) for number, match in lines if match["key"])


def find(settings: Iterable[ConfSetting], key: str) -> ConfSetting | None:
    """Return the setting that takes effect for this key, which is the last one, or None if the key is not set."""
    return next((setting for setting in reversed(tuple(settings)) if setting.key == key), None)


def place_in_words(settings: Iterable[ConfSetting], reason: str) -> str:
    """Return " (FILE line N)" for the setting whose key appears in the broker's error `reason`, or "" if none does."""
    words_in_reason = set(re.findall(r"[\w.-]+", reason))
    culprit = next((setting for setting in reversed(tuple(settings)) if setting.key in words_in_reason), None)
    return f" ({culprit.place})" if culprit else ""


def main_file(path: Path) -> Path | None:
    """Return the file that the broker reads for RABBITMQ_CONFIG_FILE, whose value may omit the extension, or None."""
    candidates = (path, Path(f"{path}.config"), Path(f"{path}.conf"))
    return next((file for file in candidates if file.is_file()), None)


def advanced_file(paths: Paths) -> Path | None:
    """Return the file of Erlang terms that overrides all other settings, or None if there is none.

    That is `advanced.config`, unless the main file itself is in the old format.
    """
    main = main_file(paths.config_file)
    file = main if main is not None and is_erlang(main) else paths.advanced_config
    return file if file.is_file() else None


def is_erlang(file: Path) -> bool:
    """Tell whether a main file is in the old format of Erlang terms, in which case it replaces `advanced.config`."""
    if file.suffix in (".conf", ".config"):
        return file.suffix == ".config"
    return re.match(r"(?:\s|%.*)*+\[", read_text(file)) is not None


def read_text(file: Path) -> str:
    """Read a configuration file, and return its `cleaned` text. Raises ConfigurationError, which names the file."""
    return cleaned(file, files.read_bytes(file))


def cleaned(file: Path, content: bytes) -> str:
    """Convert a file's content to what RabbitMQ can read: UTF-8, without a byte order mark, and with line feeds.

    The result has one character for each byte (see `ENCODING`). Raises ConfigurationError, which names the file, if the
    content is not UTF-8 text.
    """
    text = files.decode(content, str(file))
    if "\n" not in text:
        text = text.replace("\r", "\n")
    return text.encode().decode(ENCODING)


def needs_cleaning(file: Path) -> bool:
    """Tell whether the file exists, and was saved with a byte order mark or line ends that RabbitMQ cannot read."""
    return file.is_file() and read_text(file).encode(ENCODING) != files.read_bytes(file)


def _further_files(pattern: Path) -> list[Path]:
    """Return the files for RABBITMQ_CONFIG_FILES: those that match a pattern, or all files in a directory."""
    return _matching(pattern, "*") if pattern.is_dir() else _matching(pattern.parent, pattern.name)


def _matching(directory: Path, pattern: str) -> list[Path]:
    try:
        return sorted(file for file in directory.iterdir() if fnmatchcase(file.name, pattern) and file.is_file())
    except FileNotFoundError:
        return []
    except OSError as error:
        raise ConfigurationError(f"{directory}: {error.strerror}. Its files could not be listed.") from error


def _entries(text: str) -> Iterator[tuple[int, str]]:
    """Yield each line with its number. A value that spans several lines is yielded as part of its first line."""
    number = 1
    for entry in _ENTRY.findall(text + "\n"):
        yield number, entry[:-1]
        number += entry.count("\n")


def _lines(file: Path, text: str) -> Iterator[tuple[int, re.Match[str]]]:
    """Yield each line's number with its match of `_LINE`. Raises ConfigurationError at the first invalid line."""
    for number, line in _entries(text):
        match = _LINE.fullmatch(line.removesuffix("\r"))
        if match is None:  # The error does not quote the line, which may hold a password.
            raise ConfigurationError(f"{file}: syntax error in line {number}, which is not `key = value`. Correct it.")
        yield number, match


def _settings(file: Path, within: tuple[Path, ...]) -> Iterator[ConfSetting]:
    """Yield the settings of a file and of the files that it includes.

    `within` is the chain of files that have included this one, by which a cycle is detected.
    """
    if file.resolve() in map(Path.resolve, within):
        raise ConfigurationError(f"{within[-1]}: includes {file}, which includes it. Remove one of the two.")
    for number, match in _lines(file, read_text(file)):
        if match["include"]:
            pattern = file.parent / match["include"]
            for included_file in _matching(pattern.parent, pattern.name):
                yield from _settings(included_file, (*within, file))
        elif match["key"]:
            from_file = _FROM_FILE.fullmatch(match["text"])
            text = f"$(<{file.parent / from_file[1]})" if from_file else match["text"]
            yield ConfSetting(file, number, match["key"], text)
