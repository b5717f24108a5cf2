"""The settings that describe RabbitMQ accounts: the administrator, the scheduler, workers and applications.

Workers and applications are numbered, and there can be any number of them: `MQ_APP1_USER`, `MQ_APP2_USER`, … The table
of settings has one row for each such *family* of variables, with `<n>` in place of the number.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Rights, Setting


@dataclass(frozen=True, slots=True)
class AccountSettings:
    """The settings for the name, password and virtual host of one account, or of a family if their names have `<n>`."""

    user: Setting[str]
    password: Setting[str]
    rights: Rights
    vhost: Setting[str] | None = None

    @property
    def settings(self) -> tuple[Setting[str], ...]:
        return tuple(setting for setting in (self.user, self.password, self.vhost) if setting is not None)


def _account(
    stem: str, user_suffix: str, owner: str, rights: Rights, vhost: Setting[str] | None = None
) -> AccountSettings:
    """Return the settings `STEM_SUFFIX` and `STEM_PASS` of an account. `owner` describes its user for the manual."""
    return AccountSettings(
        Setting(f"{stem}_{user_suffix}", None, parse.user, f"the account of {owner}", member_only=True),
        Setting(f"{stem}_PASS", None, parse.password, f"password of {owner}", secret=True, member_only=True),
        rights,
        vhost,
    )


_OWN_VHOST = Setting(
    "MQ_APP<n>_VHOST",
    None,
    parse.pattern(r"[A-Za-z0-9_/][A-Za-z0-9_./-]{0,127}", "up to 128 of A-Z a-z 0-9 _ / . -, not starting with . or -"),
    "a virtual host of its own, in which that application has full rights",
    member_only=True,
)
ACCOUNTS = (
    _account("MQ_ADMIN", "USER", "the administrator of the brokers", Rights.ADMINISTRATOR),
    _account("MQ_SCHEDULER", "USER", "the scheduler", Rights.SCHEDULER),
    _account("MQ_NODE<n>", "WORKER", "worker 1, 2, …", Rights.WORKER),
    _account("MQ_APP<n>", "USER", "application 1, 2, …", Rights.APPLICATION, _OWN_VHOST),
)
_NUMBERED = re.compile(r"(?P<stem>MQ_(?:NODE|APP))(?P<number>[1-9][0-9]{0,5})(?=_)", re.ASCII)


def general(name: str) -> tuple[str, str]:
    """Return a variable's name as it is in the table, and its number: `MQ_APP2_USER` gives `MQ_APP<n>_USER` and "2".

    A name without a number is returned unchanged, with "1".
    """
    match = _NUMBERED.match(name)
    return (f"{match['stem']}<n>{name[match.end() :]}", match["number"]) if match else (name, "1")


def accounts_in(names: Collection[str]) -> Iterator[AccountSettings]:
    """Yield the settings of each account to which any of the variable `names` belongs, with `<n>` filled in.

    The accounts come in the order of the table, and then of their numbers.
    """
    numbers = sorted({(int(match["number"]), match["stem"]) for name in names if (match := _NUMBERED.match(name))})
    for family in ACCOUNTS:
        stem, is_numbered, _ = family.user.name.partition("<n>")
        family_numbers = [str(number) for number, number_stem in numbers if number_stem == stem]
        for number in family_numbers if is_numbered else [""]:
            numbered = [replace(setting, name=setting.name.replace("<n>", number)) for setting in family.settings]
            if any(name in names for setting in numbered for name in setting.names):
                user, password, *vhost = numbered
                yield AccountSettings(user, password, family.rights, *vhost)
