"""Reads settings from their sources: the environment first, then `.env`, and for secrets the files that these name.

`Reader` never raises for a bad value. It collects the problems, so that the operator can fix them all at once.
"""

import os
import re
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

SHOWN_MAX = 80  # how many characters of an invalid value a message shows
BAD_LINES_SHOWN = 10
_OUR_VARIABLE = re.compile(r"^\W*(?:export\s+)?(?:STACK|(?:RMQCLUSTER|RABBITMQ|REDIS)_\w+)\s*=", re.MULTILINE)
TYPOGRAPHIC_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e"


class Reader:
    """Reads settings one by one, and collects `problems` and `warnings` for the caller to report.

    An empty variable counts as not set, because compose files write `${NAME:-}`. An empty one in the environment also
    hides the one in `.env`.

    `lenient` is for processes that run no broker: a problem that would only keep a member from starting is then a
    warning. `strict` makes any unreadable line of `.env` a problem, and reports the first ten. Without it, `.env` may
    be an application's own file, so a bad line counts only if its setting is read.
    """

    def __init__(
        self, environ: Mapping[str, str], dotenv_path: Path | None, *, lenient: bool, strict: bool = False
    ) -> None:
        self.problems: list[str] = []
        self.warnings: list[str] = []
        self.lenient = lenient
        self.skipped = ""  # why `.env` was ignored, if it is unreadable and the environment has our settings
        self.lost = ""  # why `.env` cannot be decoded, if it seems to have our settings; also among the problems
        self._bad_lines: dict[str, str] = {}  # the problem of each bad line, by variable, until that is read
        from_file = self._read_dotenv(dotenv_path, environ, strict) if dotenv_path is not None else {}
        # The text of every variable that is set, whether we know it or not. This includes secrets.
        self.values = {name: text for name, text in {**from_file, **environ}.items() if text}

    def given(self, setting: Setting[Any]) -> bool:
        """Tell whether a setting is set, either directly or as `NAME_FILE`."""
        return any(name in self.values for name in setting.names)

    def file_of(self, setting: Setting[Any]) -> Path | None:
        """Return the file that a secret comes from, or None if it does not come from one."""
        path = self.values.get(f"{setting.name}_FILE")
        return Path(path) if path else None

    def optional(self, setting: Setting[T]) -> T | None:
        """Return a setting's parsed value. If it is not set or is invalid, return its default, or None without one.

        An invalid value is recorded through `problem`.
        """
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
        """Return the value of a setting that has a default, and so is never None."""
        value = self.optional(setting)
        assert value is not None, f"{setting.name} has no default"
        return value

    def secret(self, setting: Setting[str]) -> Secret | None:
        """Return a setting's value wrapped in a `Secret`, or None if it has none."""
        text = self.optional(setting)
        return None if text is None else Secret(text)

    def filled(self, record: type[T], **others: Any) -> T:
        """Build the dataclass `record` from the rows of the table that name it, and from the fields in `others`.

        A field whose setting has no value keeps the dataclass's default.
        """
        rows = (row for row in SETTINGS if row.record is record)
        values = {row.field: self.secret(row) if row.secret else self.optional(row) for row in rows}
        return record(**{field: value for field, value in values.items() if value is not None}, **others)

    def problem(self, setting: Setting[Any], text: str) -> None:
        """Record a problem with a setting. If only members need the setting, a lenient reader merely warns."""
        if setting.member_only:
            self.refuse(f"{setting.name}: {text}")
        else:
            self.problems.append(f"{setting.name}: {text}")

    def refuse(self, problem: str) -> None:
        """Record a problem that keeps a member from starting. A lenient reader merely warns."""
        if self.lenient:
            self.warnings.append(f"{problem} (a member would not start)")
        else:
            self.problems.append(problem)

    def _secret_text(self, setting: Setting[Any]) -> str | None:
        """Return a secret from its variable or its file. Return None if it is not set, or if that is a problem."""
        text = self.values.get(setting.name)
        path = self.file_of(setting)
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
        """Return an invalid value as a message may show it. A secret is never shown, nor a URL with a password."""
        login, _, _ = text.split("://", 1)[-1].rpartition("@")
        if setting.secret or ":" in login or "password=" in text:
            return "the value (not shown)"
        return f'"{printable(text, SHOWN_MAX)}"'

    def _read_dotenv(self, path: Path, environ: Mapping[str, str], strict: bool) -> dict[str, str]:
        """Return the variables of a `.env` file, and record its problems and warnings. A missing file has none."""
        # `Path.exists` and `Path.is_dir` would raise without permission. A directory called `.env` is often a
        # virtual environment.
        if not os.path.exists(path) or (not strict and os.path.isdir(path)):  # noqa: PTH110, PTH112
            return {}
        content = b""
        try:
            content = files.read_bytes(path, env_file.BYTES_MAX)
            parsed = env_file.parse(content, str(path))
        except ConfigurationError as error:
            if _OUR_VARIABLE.search(files.searchable(content)):
                self.lost = str(error)
            if strict or self.lost or not any(name.startswith("RMQCLUSTER_") for name in environ):
                self.problems.append(str(error))
            else:
                self.skipped = str(error)
                self.warnings.append(self.skipped)
            return {}
        bad_lines = [(line.name, f"{path}: line {line.number} {line.problem}") for line in parsed.bad_lines]
        if strict:
            self.problems += [problem for _, problem in bad_lines[:BAD_LINES_SHOWN]]
        else:
            self._bad_lines = {name: problem for name, problem in bad_lines if name not in environ}
        self.warnings += [
            warning for assignment in parsed.assignments if (warning := _likely_mistake(assignment, path))
        ]
        values = parsed.values
        if any(text and _is_secret(name) for name, text in values.items()) and path.stat().st_mode & 0o077:
            self.warnings.append(f"{path} holds secrets and can be read by other users; chmod 600 {path}")
        return values


def _likely_mistake(assignment: env_file.Assignment, path: Path) -> str:
    """Return a warning for a line that is valid but probably a mistake, or "" if the line looks right."""
    if is_known(assignment.name.upper()) and not is_known(assignment.name):
        return f"{assignment.name} in {path} is not used; write {assignment.name.upper()}"
    if _is_secret(assignment.name) and assignment.is_cut:
        return (
            f"{assignment.name} in {path} ends before the # on its line, which begins a comment; a value with "
            "one is written in single quotes"
        )
    if (
        len(assignment.value) > 1
        and assignment.value[0] in TYPOGRAPHIC_QUOTES
        and assignment.value[-1] in TYPOGRAPHIC_QUOTES
    ):
        return (
            f"{assignment.name} in {path} has typographic quotes, which count as part of its value; use straight ones"
        )
    return ""


def _is_secret(name: str) -> bool:
    """Tell whether a variable holds a secret: it is one of our secret settings, or is named like one."""
    return is_known(f"{name}_FILE") or name.endswith(("_PASS", "_PASSWORD", "_COOKIE", "_TOKEN"))
