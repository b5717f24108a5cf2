"""The *monitor account*, with which supervisors read the brokers' management APIs, and RabbitMQ's password hashes.

That account's password is derived from the Erlang cookie, so every supervisor can compute it.
"""

import base64
import hashlib
import hmac
import secrets
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.policy import MONITOR_USER as MONITOR_USER
from rmqcluster.base.config.settings import Secret, Settings

# The account must not be a `policymaker`, or its password could delete queues by a policy like {"expires": 500}.
MONITOR_TAGS = ("monitoring",)
HASHING_ALGORITHM = "rabbit_password_hashing_sha256"
# RabbitMQ's algorithms that hash the salt and the password once, with their names in `hashlib`.
_DIGESTS = {
    HASHING_ALGORITHM: "sha256",
    "rabbit_password_hashing_sha512": "sha512",
    "rabbit_password_hashing_md5": "md5",
}
_PBKDF2 = "rabbit_password_hashing_pbkdf2_sha256"
_PBKDF2_ROUNDS = 600_000


def monitor_password(cookie: Secret) -> Secret:
    """Return the monitor account's password for this cookie."""
    return Secret(keyed_hash(cookie, "monitor account"))


def earlier_monitor_password(cookie: Secret) -> Secret:
    """Return the password as an earlier release derived it.

    An updated cluster keeps that password until it is provisioned again.
    """
    return Secret(hmac.new(cookie.value.encode(), b"rmqcluster monitor account", hashlib.sha256).hexdigest())


def monitor_passwords(settings: Settings) -> tuple[Secret, ...]:
    """Return all passwords that the monitor account may have during a rotation or an update, the likeliest first."""
    cookies = keyring(settings).accepted
    return (*map(monitor_password, cookies), *map(earlier_monitor_password, cookies[:1]))


def password_hash(password: Secret, salt: bytes | None = None) -> str:
    """Return RabbitMQ's hash of a password: base64(salt + SHA-256(salt + password)), with a salt of four bytes.

    The algorithm is from RabbitMQ's "Passwords" page, whose test vector is in the tests.
    """
    salt = secrets.token_bytes(4) if salt is None else salt
    return base64.b64encode(salt + hashlib.sha256(salt + password.value.encode()).digest()).decode()


def has_password(user: Mapping[str, Any], password: Secret) -> bool | None:
    """Tell whether the stored hash in a user's definition is that of `password`, whatever its salt.

    Returns None if the hash is of an algorithm that RabbitMQ does not ship.
    """
    stored = base64.b64decode(user.get("password_hash") or "")
    algorithm = user.get("hashing_algorithm")
    if not stored:
        return False
    if algorithm == _PBKDF2:
        return stored[16:] == _stretched(password.value.encode(), stored[:16])
    if algorithm in _DIGESTS:
        salted = stored[:4] + password.value.encode()
        return stored[4:] == hashlib.new(_DIGESTS[algorithm], salted, usedforsecurity=False).digest()
    return None


@lru_cache(maxsize=256)  # It is slow by design, and the lease holder compares the same accounts again and again.
def _stretched(password: bytes, salt: bytes) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", password, salt, _PBKDF2_ROUNDS)
