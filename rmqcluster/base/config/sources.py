"""Where settings come from: the environment first, then `.env`, then files for the secrets.

Problems are collected, so that all can be fixed at once; `Reader` never raises for a bad value.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.config import env_file, files
from rmqcluster.base.config.parse import T
from rmqcluster.base.config.secrets import read_secret_file
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.table import SETTINGS, Setting, is_known
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

SHOWN_MAX = 80  # characters of a value
BAD_LINES_SHOWN = 10
TYPOGRAPHIC_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e"


class Reader:
    """Reads settings one by one and collects their problems.

    An empty variable counts as not set, as compose files write `${NAME:-}`; an empty one
    in the environment also hides the one in `.env`.

    Unless `strict`, `.env` may be an application's own: a bad line counts only if its setting is read.
    """

    def __init__(
        self, environ: Mapping[str, str], dotenv_path: Path | None, *, lenient: bool, strict: bool = False
    ) -> None:
        self.problems: list[str] = []
        self.warnings: list[str] = []
        self.lenient = lenient  # a member's settings may be missing or wrong
        self.skipped = ""  # why .env could not be read, if the environment has our settings
        self._bad_lines: dict[str, str] = {}  # by variable, until it is read
        from_file = self._read_dotenv(dotenv_path, environ, strict) if dotenv_path is not None else {}
        # Every variable that was given, known or not, with its text; secrets are among them.
        self.values = {name: text for name, text in {**from_file, **environ}.items() if text}

    def given(self, setting: Setting[Any]) -> bool:
        return any(name in self.values for name in setting.names)

    def file_of(self, setting: Setting[Any]) -> Path | None:
        """The file that a secret comes from, if it comes from one."""
        path = self.values.get(f"{setting.name}_FILE")
        return Path(path) if path else None

    def optional(self, setting: Setting[T]) -> T | None:
        """The value, its default when it is not given or wrong, None when there is no default."""
        for name in setting.names:
            if name in self._bad_lines:
                self.problem(setting, self._bad_lines.pop(name))
        text = self._secret_text(setting) if setting.secret else self.values.get(setting.name)
        if text is not None:
            try:
                return setting.parse(text)
            except ValueError as allowed:
                self.problem(setting, f"{self._shown(setting, text)} is not allowed; give {allowed}")
        return None if setting.default is None else setting.parse(setting.default)

    def value(self, setting: Setting[T]) -> T:
        """The value of a setting that has a default."""
        value = self.optional(setting)
        assert value is not None, f"{setting.name} has no default"
        return value

    def secret(self, setting: Setting[str]) -> Secret | None:
        text = self.optional(setting)
        return None if text is None else Secret(text)

    def filled(self, record: type[T], **others: Any) -> T:
        """The record with the values of the rows that name it; a field without a value keeps its default."""
        rows = (row for row in SETTINGS if row.record is record)
        values = {row.field: self.secret(row) if row.secret else self.optional(row) for row in rows}
        return record(**{field: value for field, value in values.items() if value is not None}, **others)

    def problem(self, setting: Setting[Any], text: str) -> None:
        """Note a problem; for clients, problems with a member's settings are only warnings."""
        if setting.member_only:
            self.refuse(f"{setting.name}: {text}")
        else:
            self.problems.append(f"{setting.name}: {text}")

    def refuse(self, problem: str) -> None:
        """Note a problem with which no member may start."""
        if self.lenient:
            self.warnings.append(f"{problem} (a member would not start)")
        else:
            self.problems.append(problem)

    def _secret_text(self, setting: Setting[Any]) -> str | None:
        text, path = self.values.get(setting.name), self.file_of(setting)
        if path is None:
            return text
        if text is not None:
            self.problem(setting, f"given twice, here and as {setting.name}_FILE; keep one")
            return None
        try:
            content, warning = read_secret_file(path)
        except ValueError as error:
            self.problem(setting, f"{setting.name}_FILE: {printable(str(error), 400)}")
            return None
        if warning:
            self.warnings.append(f"{setting.name}_FILE: {printable(warning, 400)}")
        return content

    @staticmethod
    def _shown(setting: Setting[Any], text: str) -> str:
        return "the value (not shown)" if setting.secret else f'"{printable(text, SHOWN_MAX)}"'

    def _read_dotenv(self, path: Path, environ: Mapping[str, str], strict: bool) -> dict[str, str]:
        # Path's own tests raise without permission. A directory of that name is often a virtual environment.
        if not os.path.exists(path) or (not strict and os.path.isdir(path)):  # noqa: PTH110, PTH112
            return {}
        try:
            found = env_file.parse(files.read_bytes(path, env_file.BYTES_MAX), str(path))
        except ConfigurationError as error:
            if strict or not any(name.startswith("RMQCLUSTER_") for name in environ):
                self.problems.append(str(error))
            else:
                self.skipped = str(error)
                self.warnings.append(self.skipped)
            return {}
        bad = [(one.name, f"{path}: line {one.number} {one.problem}") for one in found.bad_lines]
        if strict:
            self.problems += [words for _, words in bad[:BAD_LINES_SHOWN]]
        else:
            self._bad_lines = {name: words for name, words in bad if name not in environ}
        self.warnings += [words for one in found.assignments if (words := _oddity(one, path))]
        values = found.values
        if any(text and _is_secret(name) for name, text in values.items()) and path.stat().st_mode & 0o077:
            self.warnings.append(f"{path} holds secrets and can be read by other users; chmod 600 {path}")
        return values


def _oddity(one: env_file.Assignment, path: Path) -> str:
    """A warning for a valid line that hardly means what it says; else ""."""
    if is_known(one.name.upper()) and not is_known(one.name):
        return f"{one.name} in {path} is not used; write {one.name.upper()}"
    if _is_secret(one.name) and one.is_cut:
        return (
            f"{one.name} in {path} ends before the # on its line, which begins a comment; a value with "
            "one is written in single quotes"
        )
    if len(one.value) > 1 and one.value[0] in TYPOGRAPHIC_QUOTES and one.value[-1] in TYPOGRAPHIC_QUOTES:
        return f"{one.name} in {path} has typographic quotes, which count as part of its value; use straight ones"
    return ""


def _is_secret(name: str) -> bool:
    return is_known(f"{name}_FILE") or name.endswith(("_PASS", "_PASSWORD", "_COOKIE", "_TOKEN"))
