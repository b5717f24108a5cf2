"""Lets a restore point have the passwords that were valid at its moment, even in the middle of a change.

The backup service gets a new directory only when a rollout ends, but the brokers take new passwords earlier, and the
rollout may be interrupted in between. So it first leaves them in a global parameter, sealed like the directory. A point
has that parameter together with the accounts' hashes, and those tell which password each account had.
"""

import base64
import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.account import has_password
from rmqcluster.cluster.core.points import PASSWORDS_PARAMETER
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, Undecryptable, encrypt_to

_PASSWORD = re.compile(r"(MQ_\w+)_PASS")


def as_definitions(files: ClusterFiles, keys: BackupKeys) -> dict[str, Any]:
    """Return the definitions that leave the passwords of these files in the brokers."""
    passwords = {name: value for name, value in files.settings.items() if _PASSWORD.fullmatch(name)}
    sealed = base64.b64encode(encrypt_to(keys.directory_recipient, json.dumps(passwords).encode())).decode()
    return {"global_parameters": [{"name": PASSWORDS_PARAMETER, "value": {"sealed": sealed}}]}


def in_effect(
    saved: ClusterFiles, parameter: Mapping[str, Any], users: Sequence[Mapping[str, Any]], keys: BackupKeys
) -> dict[str, str]:
    """Return the passwords that these `users` had in place of the `saved` ones, by their variables.

    Any policymaker may write the parameter, so a password counts only if the account's hash is its own.
    """
    settings = saved.settings
    by_name = {user.get("name"): user for user in users}
    found = {}
    for variable, password in _opened(parameter, keys).items():
        if (match := _PASSWORD.fullmatch(variable)) and settings.get(variable, password) != password:
            user = by_name.get(settings.get(f"{match[1]}_USER") or settings.get(f"{match[1]}_WORKER"))
            if user and has_password(user, Secret(password)):
                found[variable] = password
    return found


def _opened(parameter: Mapping[str, Any], keys: BackupKeys) -> dict[str, str]:
    assert keys.directory is not None
    try:
        passwords = parse_json(keys.directory.decrypt(base64.b64decode(parameter["sealed"])))
        return {name: value for name, value in passwords.items() if isinstance(value, str) and value.isprintable()}
    except (AttributeError, KeyError, TypeError, ValueError, Undecryptable):
        return {}
