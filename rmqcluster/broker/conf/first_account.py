"""Gives a blank broker its first account by an import, if the operator has configured a `credential_validator`.

RabbitMQ validates `default_pass`, and its boot fails if that is rejected. No generated password can suit every
validator. But a broker that has definitions to load creates no default account, and does not validate a hash.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.settings import Settings
from rmqcluster.broker import account
from rmqcluster.broker.conf.decided_keys import terms
from rmqcluster.broker.conf.generated import FOUNDING_VHOST, GENERATED, is_plain
from rmqcluster.broker.conf.operator_conf import ConfSetting, advanced_file
from rmqcluster.cluster.core.model import JoinMode, Purpose
from rmqcluster.cluster.core.records import Boot

FILE_NAME = "first-account.json"


def write(directory: Path, settings: Settings, boot: Boot, operator_settings: Iterable[ConfSetting]) -> None:
    """Add the import to the configuration in `directory`, if this boot needs it. Raises OSError."""
    file = directory / FILE_NAME
    joins_by_discovery = boot.purpose is Purpose.JOIN and settings.policy.join is JoinMode.BOOT
    has_accounts = boot.purpose is Purpose.DATA or joins_by_discovery
    if has_accounts or not _has_validator(settings, operator_settings) or not is_plain(str(file)):
        return
    user = {
        "name": account.MONITOR_USER,
        "password_hash": account.password_hash(account.monitor_password(settings.cookie)),
        "hashing_algorithm": account.HASHING_ALGORITHM,
        "tags": account.MONITOR_TAGS,
    }
    rights = {"user": account.MONITOR_USER, "vhost": FOUNDING_VHOST, "configure": "^$", "write": "^$", "read": "^$"}
    definitions = {"vhosts": [{"name": FOUNDING_VHOST}], "users": [user], "permissions": [rights]}
    write_file(file, json.dumps(definitions).encode())
    generated = directory / GENERATED
    write_file(generated, generated.read_bytes() + f"load_definitions = {file}\n".encode())


def withdraw(directory: Path) -> None:
    """Empty the import once the broker has booted. Raises OSError.

    RabbitMQ repeats it whenever its application restarts, which would bring back the founding's vhost and password.
    """
    if (directory / FILE_NAME).exists():
        write_file(directory / FILE_NAME, b'{"users": []}')


def _has_validator(settings: Settings, operator_settings: Iterable[ConfSetting]) -> bool:
    if any(setting.key.startswith("credential_validator.") for setting in operator_settings):
        return True
    advanced = advanced_file(settings.paths)
    return advanced is not None and any(term == "rabbit.credential_validator" for _, term in terms(advanced))
