"""The *monitor account*, with which supervisors read the brokers' management APIs, and RabbitMQ's password hashes.

That account's password is derived from the Erlang cookie, so every supervisor can compute it.
"""

import base64
import hashlib
import hmac
import secrets
from collections.abc import Mapping
from typing import Any

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.policy import MONITOR_USER as MONITOR_USER
from rmqcluster.base.config.settings import Secret, Settings

# The account must not be a `policymaker`, or its password could delete queues by a policy like {"expires": 500}.
MONITOR_TAGS = ("monitoring",)
HASHING_ALGORITHM = "rabbit_password_hashing_sha256"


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


def has_password(user: Mapping[str, Any], password: Secret) -> bool:
    """Tell whether the stored hash in a user's definition is that of `password`. Its first four bytes are the salt."""
    stored = user.get("password_hash") or ""
    has_our_algorithm = user.get("hashing_algorithm") == HASHING_ALGORITHM
    return has_our_algorithm and password_hash(password, base64.b64decode(stored)[:4]) == stored
