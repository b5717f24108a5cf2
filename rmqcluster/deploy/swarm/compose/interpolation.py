"""Fills in the variables in the values of a stack file, by Compose's rules. It does no I/O.

It knows `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?message}`, `${NAME:+other}`, the last three also without the
colon, and `$$`. The text after the operator may contain variables itself. Keys are never filled in.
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
# These are only the members' settings. A client's addresses count as secret only if they hold a login.
_SECRET_SETTINGS = frozenset(setting.name for setting in SETTINGS if setting.secret)
_LOGIN = re.compile(r"://[^/@\s:]*:[^@\s]+@")


class Filled(str):
    """A string that remembers which variables were filled into it.

    Error messages can then name those variables, and hide the string if one of them is a secret.
    """

    __slots__ = ("is_secret", "variables")
    variables: tuple[str, ...]
    is_secret: bool


def filled_from(text: str, variables: Iterable[str], *, is_secret: bool) -> Filled:
    """Return the text as a `Filled` that comes from these variables."""
    filled = Filled(text)
    filled.variables = tuple(dict.fromkeys(variables))
    filled.is_secret = is_secret
    return filled


def piece_of(whole: str, text: str) -> str:
    """Return `text`, which was taken from `whole`, marked as coming from the same variables."""
    return filled_from(text, whole.variables, is_secret=whole.is_secret) if isinstance(whole, Filled) else text


def is_secret(name: str, value: object) -> bool:
    """Tell whether a value must be hidden: it comes from a secret, holds a login, or has the name of a secret.

    A login is a URL with a password. A name that merely sounds like a secret does not count if it ends in `_FILE`.
    """
    if name.upper() in _SECRET_SETTINGS or (isinstance(value, Filled) and value.is_secret):
        return True
    return bool(_LOGIN.search(str(value)) or (_SECRET_NAME.search(name) and not name.endswith("_FILE")))


@dataclass
class Interpolation:
    """Fills `variables` into values, and records the variables that were missing.

    `unset` collects those that have neither a value nor a default, each with the place of its first use.
    """

    variables: Mapping[str, str]
    unset: dict[str, str] = field(default_factory=dict)

    def fill(self, value: Any, where: str, path: str = "") -> Any:
        """Return a nested value with the variables in all its strings filled in.

        `where` and `path` name the file and the place in it, for messages. Raises ConfigurationError if a required
        variable is missing, or a reference is malformed.
        """
        if isinstance(value, list):
            return [self.fill(item, where, path) for item in value]
        if isinstance(value, dict):
            return {key: self.fill(item, where, f"{path}.{key}" if path else str(key)) for key, item in value.items()}
        if not isinstance(value, str) or "$" not in value:
            return value
        used: list[str] = []
        text, _ = self._expand(value, 0, 0, f"{where}: {path}" if path else where, used)
        has_secret = any(is_secret(name, self.variables[name]) for name in used if not name.startswith("HASH_"))
        return filled_from(text, used, is_secret=has_secret) if used else text

    def _expand(self, text: str, position: int, depth: int, where: str, used: list[str] | None) -> tuple[str, int]:
        """Expand the text from `position` on, and return the result and the position at which it stopped.

        At depth 0 it runs to the end of the text. Deeper down it expands the operand of a `${NAME:-…}`, and stops after
        the closing brace. `used` collects the variables whose values are taken; it is None in an operand that is
        skipped.
        """
        if depth > DEPTH_MAX:
            raise ConfigurationError(f"{where}: variables are nested deeper than {DEPTH_MAX}, which is the limit")
        parts = []
        while token := _TOKEN.search(text, position):
            parts.append(text[position : token.start()])
            position = token.end()
            if token[0] == "}" and depth:
                return "".join(parts), position
            if token[0] in ("}", "$$"):
                parts.append(token[0][0])
                continue
            name = token["bare"] or token["name"]
            operator = token["how"] or "}"  # "}" stands for a plain reference, without an operand
            if not name:
                break
            value = self.variables.get(name)
            operand = ""
            is_set = value is not None and (value != "" or not operator.startswith(":"))
            # The operand applies if the variable is set (+), or if it is not set (- and ?).
            takes_operand = operator != "}" and is_set == operator.endswith("+")
            if operator != "}":
                operand, position = self._expand(text, position, depth + 1, where, used if takes_operand else None)
            if used is not None:
                self._note(name, operator, operand, where, used, takes_operand=takes_operand)
            parts.append(operand if takes_operand else value or "")
        if token or depth:
            raise ConfigurationError(f"{where}: a $ does not begin a variable. Write $$ for a $ itself")
        return "".join([*parts, text[position:]]), len(text)

    def _note(
        self, name: str, operator: str, operand: str, where: str, used: list[str], *, takes_operand: bool
    ) -> None:
        """Record a variable as used or as unset. Raises ConfigurationError if it is required and missing."""
        if takes_operand and operator.endswith("?"):
            raise ConfigurationError(f"{where}: {name} is not set: {operand or 'set it in .env'}")
        if not takes_operand and name in self.variables:
            used.append(name)
        elif operator == "}":
            self.unset.setdefault(name, where)
