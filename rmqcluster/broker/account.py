"""Accounts of the broker: the supervisors' own, and how passwords are stored."""

import base64
import hashlib
import hmac
import secrets

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import MONITOR_USER as MONITOR_USER
from rmqcluster.base.config.settings import Secret, Settings

MONITOR_TAGS = ("monitoring",)  # with `policymaker` its password could delete queues: {"expires": 500}
HASHING_ALGORITHM = "rabbit_password_hashing_sha256"


def monitor_password(cookie: Secret) -> Secret:
    """Password of the account with which every supervisor reads its own and its peers' brokers."""
    return Secret(keyed_hash(cookie, "monitor account"))


def earlier_monitor_password(cookie: Secret) -> Secret:
    """The password of the previous version: a cluster keeps it during an update, until it is provisioned again."""
    return Secret(hmac.new(cookie.value.encode(), b"rmqcluster monitor account", hashlib.sha256).hexdigest())


def monitor_passwords(settings: Settings) -> tuple[Secret, ...]:
    """All that the account may have now, the likeliest first."""
    cookies = keyring(settings).accepted
    return (*map(monitor_password, cookies), *map(earlier_monitor_password, cookies[:1]))


def password_hash(password: Secret, salt: bytes | None = None) -> str:
    """RabbitMQ's salted hash: base64(salt + SHA-256(salt + password)), salt of four bytes.

    Source: RabbitMQ's "Passwords" page; its test vector is in the tests.
    """
    salt = secrets.token_bytes(4) if salt is None else salt
    return base64.b64encode(salt + hashlib.sha256(salt + password.value.encode()).digest()).decode()
