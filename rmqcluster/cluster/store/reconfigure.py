"""Changes the ports, TLS settings and passwords of the demo's Redis while it runs.

The passwords are those of the Redis user `default`, which is the only account that the demo's Redis has.
"""

import hashlib
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.store import client
from rmqcluster.cluster.store.trouble import translated
from rmqcluster.errors import StoreRefused

SECONDS = 5.0


def accept_only(settings: Settings, passwords: Sequence[Secret]) -> None:
    """Make Redis accept exactly these passwords. Raises StoreUnavailable.

    It logs in with the configured password, and if that is refused, with the last of the new ones.
    """
    try:
        _set_passwords(settings, passwords)
    except StoreRefused:
        _set_passwords(
            replace(settings, redis=replace(settings.redis, password=passwords[-1], password_file=None)), passwords
        )


def _set_passwords(settings: Settings, passwords: Sequence[Secret]) -> None:
    hashes = [f"#{hashlib.sha256(password.value.encode()).hexdigest()}" for password in passwords]
    with closing(client.connect(settings, "rmqcluster-rotate", SECONDS)) as redis, translated(settings.redis.address):
        redis.execute_command("ACL", "SETUSER", "default", "resetpass", *hashes)  # type: ignore[no-untyped-call]


def configure(settings: Settings, values: Mapping[str, str]) -> None:
    """Apply these settings with CONFIG SET, one after the other. Open connections stay. Raises StoreUnavailable."""
    with closing(client.connect(settings, "rmqcluster-demo", SECONDS)) as redis, translated(settings.redis.address):
        for name, value in values.items():
            redis.config_set(name, value)
