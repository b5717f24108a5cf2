"""Redis's notifications of expired keys: a hint to read at once, on a connection of its own.

Redis sends them only if the server's administrator has set `notify-keyspace-events` to include E and x, and only
to users that may SUBSCRIBE to the channel. Without them nothing is missed: every reading says when a key expires next.
"""

import threading
import time
from typing import Any

import redis

ASK_AGAIN_SECONDS = 300.0  # after a server denied listening


class Expiries:
    """Listens to the keys under one prefix from the first `wait` on. One waiter at a time; `client` is not shared."""

    def __init__(self, client: Any, prefix: str, database: int) -> None:
        self._client, self._start = client, f"{prefix}:"
        self._channel = f"__keyevent@{database}__:expired"
        self._listener: Any = None
        self._denied_at: float | None = None
        self._outdated = threading.Event()
        self._closed = threading.Event()

    def wait(self, seconds: float) -> bool:
        """True as soon as a key has expired, False on timeout. Raises errors of the client.

        Keys that expired between two calls count for the later one. A server that denies listening costs the same time
        and is asked again some minutes later.
        """
        until = time.monotonic() + seconds
        try:
            if self._may_listen() and self._hears(until):
                return True
        except redis.ResponseError:  # no permission; a wrong login is another kind of error
            self._drop()
            self._denied_at = time.monotonic()
        except (redis.RedisError, UnicodeError):
            self._drop()
            raise
        self._closed.wait(max(0.0, until - time.monotonic()))
        return False

    def renew(self) -> None:
        """Reconnect for the next `wait`, as the address may lead to another server now. From any thread."""
        self._outdated.set()

    def close(self) -> None:
        """End a wait that only passes time; one that listens ends with its timeout or connection."""
        self._closed.set()
        self._client.close()

    def _may_listen(self) -> bool:
        if self._outdated.is_set():
            self._outdated.clear()
            self._drop()
            self._denied_at = None
        return self._denied_at is None or time.monotonic() - self._denied_at >= ASK_AGAIN_SECONDS

    def _hears(self, until: float) -> bool:
        if self._listener is None:
            self._listener = self._client.pubsub(ignore_subscribe_messages=True)
            self._listener.subscribe(self._channel)
        while (left := until - time.monotonic()) > 0:
            if self._is_ours(self._listener.get_message(timeout=left)):
                self._pass_over(until)
                return True
        return False

    def _pass_over(self, until: float) -> None:
        """Keys that expired together are one hint."""
        while time.monotonic() < until and self._listener.get_message(timeout=0) is not None:
            pass

    def _is_ours(self, message: dict[str, Any] | None) -> bool:
        return message is not None and str(message["data"]).startswith(self._start)

    def _drop(self) -> None:
        listener, self._listener = self._listener, None
        if listener is not None:
            listener.close()
