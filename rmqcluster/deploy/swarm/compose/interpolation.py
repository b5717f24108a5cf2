"""Variables in the values of a stack file, by Compose's rules. Pure.

`$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?words}`, `${NAME:+other}`, these three without the colon, and `$$`.
Defaults may have variables of their own. Keys are never filled in.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.config.table import SETTINGS
from rmqcluster.errors import ConfigurationError

DEPTH_MAX = 20
_TOKEN = re.compile(
    r"\$(?:(?P<escaped>\$)|(?P<bare>[A-Za-z_]\w*)|\{(?P<name>[A-Za-z_]\w*)(?P<how>\}|:?[-?+])|)|\}", re.ASCII
)
_SECRET_NAME = re.compile(
    r"PASS|SECRET|TOKEN|COOKIE|CREDENTIAL|(?:^|[_.-])(?:(?:API)?KEY|PW|AUTH|DSN)(?:$|[_.-])|_PWD"
    r"|DATABASE_URL$",
    re.IGNORECASE,
)
# Only the members' settings: a client's addresses are secret only if they hold a login.
_SECRET_SETTINGS = frozenset(setting.name for setting in SETTINGS if setting.secret)
_LOGIN = re.compile(r"://[^/@\s:]*:[^@\s]+@")


class Filled(str):
    """Text that knows the variables in it: errors name them, and a secret among them is never shown."""

    __slots__ = ("is_secret", "variables")
    variables: tuple[str, ...]
    is_secret: bool


def filled_from(text: str, variables: Iterable[str], *, is_secret: bool) -> Filled:
    found = Filled(text)
    found.variables, found.is_secret = tuple(dict.fromkeys(variables)), is_secret
    return found


def piece_of(whole: str, text: str) -> str:
    """`text`, from the same variables as `whole`."""
    return filled_from(text, whole.variables, is_secret=whole.is_secret) if isinstance(whole, Filled) else text


def is_secret(name: str, value: object) -> bool:
    """Does the value come from a secret, hold a login, or have the name of a secret?"""
    if name.upper() in _SECRET_SETTINGS or (isinstance(value, Filled) and value.is_secret):
        return True
    return bool(_LOGIN.search(str(value)) or (_SECRET_NAME.search(name) and not name.endswith("_FILE")))


@dataclass
class Interpolation:
    """`unset` gets the variables that have neither a value nor a default, with the first place of each."""

    variables: Mapping[str, str]
    unset: dict[str, str] = field(default_factory=dict)

    def fill(self, value: Any, where: str, path: str = "") -> Any:
        """Raises ConfigurationError for a required variable that is missing, and for an invalid one."""
        if isinstance(value, list):
            return [self.fill(one, where, path) for one in value]
        if isinstance(value, dict):
            return {key: self.fill(one, where, f"{path}.{key}" if path else str(key)) for key, one in value.items()}
        if not isinstance(value, str) or "$" not in value:
            return value
        used: list[str] = []
        text, _ = self._expand(value, 0, 0, f"{where}: {path}" if path else where, used)
        secret = any(is_secret(name, self.variables[name]) for name in used if not name.startswith("HASH_"))
        return filled_from(text, used, is_secret=secret) if used else text

    def _expand(self, text: str, at: int, depth: int, where: str, used: list[str] | None) -> tuple[str, int]:
        """Up to the end, or below the top up to the closing brace. `used` is None in a branch that is not taken."""
        if depth > DEPTH_MAX:
            raise ConfigurationError(f"{where}: variables are nested deeper than {DEPTH_MAX}, which is the limit")
        parts = []
        while found := _TOKEN.search(text, at):
            parts.append(text[at : found.start()])
            at = found.end()
            if found[0] == "}" and depth:
                return "".join(parts), at
            if found[0] in ("}", "$$"):
                parts.append(found[0][0])
                continue
            name, how = found["bare"] or found["name"], found["how"] or "}"
            if not name:
                break
            value, words = self.variables.get(name), ""
            is_set = value is not None and (value != "" or not how.startswith(":"))
            takes_words = how != "}" and is_set == how.endswith("+")
            if how != "}":
                words, at = self._expand(text, at, depth + 1, where, used if takes_words else None)
            if used is not None:
                self._note(name, how, words, where, used, takes_words=takes_words)
            parts.append(words if takes_words else value or "")
        if found or depth:
            raise ConfigurationError(f"{where}: a $ does not begin a variable. Write $$ for a $ itself")
        return "".join([*parts, text[at:]]), len(text)

    def _note(self, name: str, how: str, words: str, where: str, used: list[str], *, takes_words: bool) -> None:
        if takes_words and how.endswith("?"):
            raise ConfigurationError(f"{where}: {name} is not set: {words or 'set it in .env'}")
        if not takes_words and name in self.variables:
            used.append(name)
        elif how == "}":
            self.unset.setdefault(name, where)
