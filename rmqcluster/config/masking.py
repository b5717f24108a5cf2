"""The settings for anybody to see: a value is masked unless its row says that it is shown."""

from collections.abc import Mapping

from rmqcluster.config import table
from rmqcluster.config.accounts import general
from rmqcluster.text import printable

MASK = "****"
VALUE_CHARACTERS = 400


def masked(given: Mapping[str, str]) -> tuple[tuple[str, str | None], ...]:
    """Each setting of a member with its value or default; None if it has neither, `MASK` for what is not shown.

    `given` are the variables with their texts. Accounts are listed if they are given.
    """
    accounts = {name.removesuffix("_FILE") for name in given if general(name)[0] != name and table.is_known(name)}
    names = (*(row.name for row in table.SETTINGS if "<n>" not in row.name), *sorted(accounts))
    return tuple((name, _value(name, given)) for name in names)


def _value(name: str, given: Mapping[str, str]) -> str | None:
    row, text = table.ROWS[general(name)[0]], given.get(name)
    if row.shown:
        return row.default if text is None else printable(text, VALUE_CHARACTERS)
    return MASK if text is not None or f"{name}_FILE" in given else None
