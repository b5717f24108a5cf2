"""Supports RABBITMQ_DEFAULT_USER, _PASS and _VHOST, with which the official image creates its first account.

The variables are never passed to a broker: rmqcluster creates the account itself. A value that cannot be used causes
only a warning, because clusters of earlier releases are running with arbitrary values in these variables.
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
    """Return the administrator that these variables describe for a new cluster, or None if they are not used.

    They are not used if `accounts` already has an administrator, if they are incomplete or invalid, or if the user or
    virtual host is taken or reserved. If any of them is set, `reader` then gets a warning.
    """
    values = {name: reader.values[name] for name in VARIABLES if name in reader.values}
    if objection := _objection(values, accounts, reserved_users, reserved_vhosts):
        if values:
            reader.warnings.append(f"{', '.join(values)}: not used, {objection}")
        return None
    return Account(values[USER], Secret(values[PASSWORD]), Rights.ADMINISTRATOR, values.get(VHOST, "/"))


def _objection(
    values: Mapping[str, str],
    accounts: Sequence[Account],
    reserved_users: Mapping[str, str],
    reserved_vhosts: Collection[str],
) -> str:
    """Return the reason why the variables in `values` cannot be used, or "" if they can."""
    if any(account.rights is Rights.ADMINISTRATOR for account in accounts):
        return "MQ_ADMIN_USER is given and wins"
    if USER not in values or PASSWORD not in values:
        return f"there is no default name or password; give both {USER} and {PASSWORD}"
    for name, parser in ((USER, parse.user), (PASSWORD, parse.password), (VHOST, parse.vhost)):
        try:
            parser(values.get(name, "/")).encode()
        except UnicodeError:
            return f"{name} is not UTF-8"
        except ValueError as allowed:
            return f"{name} has to be {allowed}"
    reasons_by_taken_name = {**reserved_users, **{account.name: "is another account's name" for account in accounts}}
    if values[USER] in reasons_by_taken_name:
        return f'"{values[USER]}" {reasons_by_taken_name[values[USER]]}; give another name'
    if values.get(VHOST) in reserved_vhosts:
        return f'the virtual host "{values[VHOST]}" is reserved; give another name'
    return ""
