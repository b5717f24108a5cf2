"""Derives keys from the Erlang cookie. Every holder of the cookie gets the same keys, so none has to be sent.

A cookie may be short, and anybody who sees a signature or a stamp could try to guess it. So all keys come from one key
that is stretched with PBKDF2, which makes each guess cost 100,000 rounds.
"""

import hashlib
import hmac
from functools import lru_cache

from rmqcluster.base.config.settings import Secret

_ROUNDS = 100_000


def keyed_hash(cookie: Secret, purpose: str, content: bytes = b"") -> str:
    """Return the HMAC-SHA256 of `content` in hex, under the key that is derived from the cookie for `purpose`."""
    return hmac.new(_key(cookie, purpose), content, hashlib.sha256).hexdigest()


@lru_cache(maxsize=64)
def _key(cookie: Secret, purpose: str) -> bytes:
    return hmac.new(_stretched(cookie), purpose.encode(), hashlib.sha256).digest()


@lru_cache(maxsize=8)
def _stretched(cookie: Secret) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", cookie.value.encode(), b"rmqcluster", _ROUNDS)
