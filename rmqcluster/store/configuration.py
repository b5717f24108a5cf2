"""Changes the configuration of a running Redis, as the demo does to open and close its ports."""

from collections.abc import Mapping
from contextlib import closing

from rmqcluster.config.settings import Settings
from rmqcluster.store import client
from rmqcluster.store.trouble import translated

SECONDS = 5.0


def configure(settings: Settings, values: Mapping[str, str]) -> None:
    """One after the other; open connections stay. Raises StoreUnavailable."""
    with closing(client.connect(settings, "rmqcluster-demo", SECONDS)) as redis, translated(settings.redis.address):
        for name, value in values.items():
            redis.config_set(name, value)
