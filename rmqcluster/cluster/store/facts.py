"""What a Redis server reports about itself: for `doctor`, and for the warnings of every reading."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable


@dataclass(frozen=True, slots=True)
class ServerFacts:
    """One reading of the server's state; times in seconds, None where unknown."""

    version: str
    role: str  # "master" or "slave", in Redis's own words
    eviction_policy: str | None
    appends: bool | None  # an append-only file is written
    save_failed: bool  # the last snapshot or append failed
    asks_password: bool | None
    clock_offset_seconds: float  # the server's clock minus ours
    reply_seconds: float
    is_in_cluster_mode: bool = False


def read_facts(client: Any, answers_without_password: Callable[[], bool | None]) -> ServerFacts:
    """Raises redis errors; the caller translates them."""
    client.ping()  # opens the connection, so that the next reply is timed without it
    asked_at, asked_on = time.monotonic(), time.time_ns() / 1e9
    seconds, micros = client.time()
    took = time.monotonic() - asked_at
    info = client.info()
    anybody = answers_without_password()
    states = (info.get("rdb_last_bgsave_status"), info.get("aof_last_write_status"))
    return ServerFacts(
        version=printable(str(info.get("redis_version", "?")), 50),
        role=printable(str(info.get("role", "?")), 50),
        eviction_policy=eviction_policy(info),
        appends=None if "aof_enabled" not in info else info["aof_enabled"] == 1,
        save_failed="err" in states,
        asks_password=None if anybody is None else not anybody,
        clock_offset_seconds=seconds + micros / 1e6 - (asked_on + took / 2),
        reply_seconds=took,
        is_in_cluster_mode=info.get("cluster_enabled") == 1,
    )


def eviction_policy(info: Mapping[str, object]) -> str | None:
    found = info.get("maxmemory_policy")
    return printable(found, 50) if isinstance(found, str) else None
