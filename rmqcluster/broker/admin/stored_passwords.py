"""Keeps a password that the cluster stores with the byte order mark or carriage return of its file.

An account has one password, and applications that read the file as it is would be locked out by the shorter one.
"""

import base64
from dataclasses import replace

from rmqcluster.broker.account import password_hash
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.config.secrets import verbatim
from rmqcluster.config.settings import Account, Secret, Settings

_HASHES = """
base64:encode(iolist_to_binary(rabbit_json:encode(maps:from_list([
    {Name, base64:encode(internal_user:get_password_hash(User))}
    || Row <- rabbit_auth_backend_internal:list_users(), Name <- [proplists:get_value(user, Row)],
    {ok, User} <- [rabbit_auth_backend_internal:lookup_user(Name)],
    is_binary(internal_user:get_password_hash(User))]))))."""


def with_stored_passwords(settings: Settings, ctl: Ctl) -> Settings:
    """The settings to provision. Raises CommandFailed."""
    if all(one.password.value == verbatim(one.password.value) for one in settings.accounts):
        return settings
    hashes = ctl.read_json(_HASHES)
    return replace(settings, accounts=tuple(_as_stored(one, hashes.get(one.name, "")) for one in settings.accounts))


def _as_stored(account: Account, stored: str) -> Account:
    longer = Secret(verbatim(account.password.value))
    is_stored = password_hash(longer, base64.b64decode(stored)[:4]) == stored
    return replace(account, password=longer) if is_stored else account
