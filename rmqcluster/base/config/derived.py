"""Keys that every holder of the Erlang cookie can derive, so that nothing secret has to travel.

All come from one stretched key: a cookie may be short, and anybody who sees a signature or a stamp
could guess it; each guess costs 100,000 rounds.
"""

import hashlib
import hmac
from functools import lru_cache

from rmqcluster.base.config.settings import Secret

_ROUNDS = 100_000


def keyed_hash(cookie: Secret, purpose: str, content: bytes = b"") -> str:
    """HMAC-SHA256 of `content` in hex, under the key that the cookie gives for `purpose`."""
    return hmac.new(_key(cookie, purpose), content, hashlib.sha256).hexdigest()


@lru_cache(maxsize=64)
def _key(cookie: Secret, purpose: str) -> bytes:
    return hmac.new(_stretched(cookie), purpose.encode(), hashlib.sha256).digest()


@lru_cache(maxsize=8)
def _stretched(cookie: Secret) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", cookie.value.encode(), b"rmqcluster", _ROUNDS)
