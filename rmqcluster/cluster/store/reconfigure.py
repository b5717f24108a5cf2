"""Changes the ports and passwords of a running Redis whose only user is the default one, as the demo's is."""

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
    """Logs in with the configured password, else with the last of these. Raises StoreUnavailable."""
    try:
        _set(settings, passwords)
    except StoreRefused:
        _set(replace(settings, redis=replace(settings.redis, password=passwords[-1], password_file=None)), passwords)


def _set(settings: Settings, passwords: Sequence[Secret]) -> None:
    hashes = [f"#{hashlib.sha256(one.value.encode()).hexdigest()}" for one in passwords]
    with closing(client.connect(settings, "rmqcluster-rotate", SECONDS)) as redis, translated(settings.redis.address):
        redis.execute_command("ACL", "SETUSER", "default", "resetpass", *hashes)  # type: ignore[no-untyped-call]


def configure(settings: Settings, values: Mapping[str, str]) -> None:
    """One after the other; open connections stay. Raises StoreUnavailable."""
    with closing(client.connect(settings, "rmqcluster-demo", SECONDS)) as redis, translated(settings.redis.address):
        for name, value in values.items():
            redis.config_set(name, value)
