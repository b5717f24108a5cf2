"""Reads what a Redis server reports about itself, for `rmqcluster doctor` and for the supervisors' warnings."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable


@dataclass(frozen=True, slots=True)
class ServerFacts:
    """The state and configuration of a Redis server. A field is None if it is unknown."""

    version: str
    role: str  # "master" or "slave", in Redis's own words
    eviction_policy: str | None
    appends: bool | None  # whether it writes an append-only file
    save_failed: bool  # the last snapshot or append failed
    asks_password: bool | None
    clock_offset_seconds: float  # the server's clock minus ours
    reply_seconds: float
    is_in_cluster_mode: bool = False


def read_facts(client: Any, answers_without_password: Callable[[], bool | None]) -> ServerFacts:
    """Ask the server for its state, and measure its response time and the offset of its clock.

    Raises redis-py's errors, which the caller translates.
    """
    client.ping()  # opens the connection, so that the next reply is timed without it
    asked_at = time.monotonic()
    asked_at_unix = time.time_ns() / 1e9
    seconds, micros = client.time()
    round_trip_seconds = time.monotonic() - asked_at
    info = client.info()
    is_open = answers_without_password()
    save_states = (info.get("rdb_last_bgsave_status"), info.get("aof_last_write_status"))
    return ServerFacts(
        version=printable(str(info.get("redis_version", "?")), 50),
        role=printable(str(info.get("role", "?")), 50),
        eviction_policy=eviction_policy(info),
        appends=None if "aof_enabled" not in info else info["aof_enabled"] == 1,
        save_failed="err" in save_states,
        asks_password=None if is_open is None else not is_open,
        clock_offset_seconds=seconds + micros / 1e6 - (asked_at_unix + round_trip_seconds / 2),
        reply_seconds=round_trip_seconds,
        is_in_cluster_mode=info.get("cluster_enabled") == 1,
    )


def eviction_policy(info: Mapping[str, object]) -> str | None:
    """Return the `maxmemory-policy` from a reply to INFO, or None if the reply has none."""
    policy = info.get("maxmemory_policy")
    return printable(policy, 50) if isinstance(policy, str) else None
