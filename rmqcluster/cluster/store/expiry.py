"""Listens for Redis' notifications of expired keys, so that a lost heartbeat or lease is noticed at once.

A notification is only a hint to read Redis again. Redis sends them only if `notify-keyspace-events` includes E and x,
and only to users that may subscribe to the channel. Nothing is missed without them, because every reading says when the
next key expires.
"""

import threading
import time
from typing import Any

import redis

ASK_AGAIN_SECONDS = 300.0  # how long to wait after the server has denied the subscription


class Expiries:
    """A subscription to the expiries of the keys under one prefix. It begins with the first call of `wait`.

    Only one thread may wait at a time, and `client` must not be used for anything else.
    """

    def __init__(self, client: Any, prefix: str, database: int) -> None:
        self._client = client
        self._key_prefix = f"{prefix}:"
        self._channel = f"__keyevent@{database}__:expired"
        self._listener: Any = None
        self._denied_at: float | None = None
        self._outdated = threading.Event()
        self._closed = threading.Event()

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for one of our keys to expire, and return whether one did.

        A key that expired between two calls counts for the later call. If the server denies the subscription, the call
        sleeps for the whole time, and the server is asked again some minutes later. Other errors of redis-py are
        raised.
        """
        deadline = time.monotonic() + seconds
        try:
            if self._may_listen() and self._await_expiry(deadline):
                return True
        except redis.ResponseError:  # we may not subscribe; a wrong login raises another kind of error
            self._close_listener()
            self._denied_at = time.monotonic()
        except (redis.RedisError, UnicodeError):
            self._close_listener()
            raise
        self._closed.wait(max(0.0, deadline - time.monotonic()))
        return False

    def renew(self) -> None:
        """Make the next `wait` reconnect, since the address may now lead to another server.

        Any thread may call this.
        """
        self._outdated.set()

    def close(self) -> None:
        """Close the client, and end a `wait` that is only sleeping.

        A `wait` that is listening ends with its timeout, or when its connection closes.
        """
        self._closed.set()
        self._client.close()

    def _may_listen(self) -> bool:
        """Carry out a pending `renew`, and tell whether a subscription is worth trying now."""
        if self._outdated.is_set():
            self._outdated.clear()
            self._close_listener()
            self._denied_at = None
        return self._denied_at is None or time.monotonic() - self._denied_at >= ASK_AGAIN_SECONDS

    def _await_expiry(self, deadline: float) -> bool:
        """Subscribe if necessary, and tell whether one of our keys expires before the deadline."""
        if self._listener is None:
            self._listener = self._client.pubsub(ignore_subscribe_messages=True)
            self._listener.subscribe(self._channel)
        while (seconds_left := deadline - time.monotonic()) > 0:
            if self._is_ours(self._listener.get_message(timeout=seconds_left)):
                self._discard_pending(deadline)
                return True
        return False

    def _discard_pending(self, deadline: float) -> None:
        """Discard the notifications that have already arrived, so that keys that expire together give one hint."""
        while time.monotonic() < deadline and self._listener.get_message(timeout=0) is not None:
            pass

    def _is_ours(self, message: dict[str, Any] | None) -> bool:
        return message is not None and str(message["data"]).startswith(self._key_prefix)

    def _close_listener(self) -> None:
        listener = self._listener
        self._listener = None
        if listener is not None:
            listener.close()
