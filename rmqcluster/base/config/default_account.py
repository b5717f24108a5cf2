"""RABBITMQ_DEFAULT_USER, _PASS and _VHOST of the official image. They never reach a broker.

What cannot be honoured is only a warning, because clusters of earlier releases run with any value in them.
"""

from collections.abc import Collection, Mapping, Sequence

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.base.config.sources import Reader

USER = "RABBITMQ_DEFAULT_USER"
PASSWORD = "RABBITMQ_DEFAULT_PASS"  # noqa: S105 - a variable's name
VHOST = "RABBITMQ_DEFAULT_VHOST"
VARIABLES = (USER, PASSWORD, VHOST)


def read(
    reader: Reader, accounts: Sequence[Account], reserved_users: Mapping[str, str], reserved_vhosts: Collection[str]
) -> Account | None:
    """The administrator that a new cluster gets, if `accounts` has none."""
    given = {name: reader.values[name] for name in VARIABLES if name in reader.values}
    if objection := _objection(given, accounts, reserved_users, reserved_vhosts):
        if given:
            reader.warnings.append(f"{', '.join(given)}: not used, {objection}")
        return None
    return Account(given[USER], Secret(given[PASSWORD]), Rights.ADMINISTRATOR, given.get(VHOST, "/"))


def _objection(
    given: Mapping[str, str],
    accounts: Sequence[Account],
    reserved_users: Mapping[str, str],
    reserved_vhosts: Collection[str],
) -> str:
    if any(account.rights is Rights.ADMINISTRATOR for account in accounts):
        return "MQ_ADMIN_USER is given and wins"
    if USER not in given or PASSWORD not in given:
        return f"there is no default name or password; give both {USER} and {PASSWORD}"
    for name, parser in ((USER, parse.user), (PASSWORD, parse.password), (VHOST, parse.vhost)):
        try:
            parser(given.get(name, "/")).encode()
        except UnicodeError:
            return f"{name} is not UTF-8"
        except ValueError as allowed:
            return f"{name} has to be {allowed}"
    taken = {**reserved_users, **{account.name: "is another account's name" for account in accounts}}
    if given[USER] in taken:
        return f'"{given[USER]}" {taken[given[USER]]}; give another name'
    if given.get(VHOST) in reserved_vhosts:
        return f'the virtual host "{given[VHOST]}" is reserved; give another name'
    return ""
