"""The settings of accounts, of which there can be any number: `MQ_APP1_USER`, `MQ_APP2_USER`, …"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Rights, Setting


@dataclass(frozen=True, slots=True)
class AccountSettings:
    """Name and password of one account, or of any number of them: `<n>` stands for 1, 2, …"""

    user: Setting[str]
    password: Setting[str]
    rights: Rights
    vhost: Setting[str] | None = None

    @property
    def settings(self) -> tuple[Setting[str], ...]:
        return tuple(one for one in (self.user, self.password, self.vhost) if one is not None)


def _account(stem: str, user: str, whose: str, rights: Rights, vhost: Setting[str] | None = None) -> AccountSettings:
    return AccountSettings(
        Setting(f"{stem}_{user}", None, parse.user, f"the account of {whose}", member_only=True),
        Setting(f"{stem}_PASS", None, parse.password, f"password of {whose}", secret=True, member_only=True),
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
    """The name as in the table, and the number that `<n>` stands for; "1" if there is none."""
    found = _NUMBERED.match(name)
    return (f"{found['stem']}<n>{name[found.end() :]}", found["number"]) if found else (name, "1")


def accounts_in(names: Collection[str]) -> Iterator[AccountSettings]:
    """The accounts that one of `names` belongs to, in the order of the table and of their numbers."""
    numbers = sorted({(int(found["number"]), found["stem"]) for name in names if (found := _NUMBERED.match(name))})
    for one in ACCOUNTS:
        stem, is_numbered, _ = one.user.name.partition("<n>")
        for number in [str(n) for n, of in numbers if of == stem] if is_numbered else [""]:
            numbered = [replace(x, name=x.name.replace("<n>", number)) for x in one.settings]
            if any(name in names for setting in numbered for name in setting.names):
                user, password, *vhost = numbered
                yield AccountSettings(user, password, one.rights, *vhost)
