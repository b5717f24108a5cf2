"""Works out the hashing algorithm of accounts that RabbitMQ 3.6.0 or earlier has exported. Pure.

Such an export names no algorithm, so RabbitMQ's import goes by the version in the file. rmqcluster imports rows without
the rest of their file, and therefore has to name the algorithm in each.
"""

import base64
from collections.abc import Mapping
from typing import Any

ALGORITHM = "hashing_algorithm"
# The field in which an account of a definitions file keeps the algorithm that the file's version implies.
IMPLIED_ALGORITHM = "implied_hashing_algorithm"
_MD5 = "rabbit_password_hashing_md5"
_SHA256 = "rabbit_password_hashing_sha256"
_HASH_BYTES = {_MD5: 20, _SHA256: 36, "rabbit_password_hashing_sha512": 68}  # including the salt
_MD5_SERIES = ("3.0.", "3.1.", "3.2.", "3.3.", "3.4.", "3.5.")

Row = Mapping[str, Any]


def with_implied_algorithm(user: Row, export: Row, field: str = ALGORITHM) -> dict[str, Any]:
    """Return an account of this export, with the algorithm that the export's version implies in `field`.

    An account that names its algorithm is left as it is. So is one whose hash cannot be of the implied algorithm: it
    was added to the file later.
    """
    version = str(export.get("rabbitmq_version", export.get("rabbit_version")))
    if ALGORITHM in user or not (version == "3.6.0" or version.startswith(_MD5_SERIES)):
        return dict(user)
    algorithm = _SHA256 if version == "3.6.0" else _MD5
    return {**user, field: algorithm} if _can_be_of(user, algorithm) else dict(user)


def with_repaired_algorithm(user: Row) -> dict[str, Any]:
    """Return an exported account, with MD5 as its algorithm if its hash can be of no other.

    A backup may have an account that an earlier release stored wrongly.
    """
    return {**user, ALGORITHM: _MD5} if _can_be_of(user, _MD5) else dict(user)


def for_import(user: Row) -> dict[str, Any]:
    """Return an account of a definitions file with its implied algorithm in the field that RabbitMQ reads."""
    return {ALGORITHM if name == IMPLIED_ALGORITHM else name: value for name, value in user.items()}


def as_written(definitions: Mapping[str, Any] | None) -> Mapping[str, Any] | None:
    """Return the definitions without the implied algorithms, for computing a fingerprint or a stamp.

    Earlier releases computed those without. If they changed, an update would take an unchanged file for a new one, and
    undo the definitions that were applied after it.
    """
    if not definitions or "users" not in definitions:
        return definitions
    users = [{name: value for name, value in row.items() if name != IMPLIED_ALGORITHM} for row in definitions["users"]]
    return {**definitions, "users": users}


def is_stored_wrongly(user: Row, stored: Row) -> bool:
    """Tell whether the broker has this account's hash under an algorithm with which no password can match it."""
    algorithm = str(user.get(ALGORITHM))
    has_same_hash = user.get("password_hash") == stored.get("password_hash")
    is_known_other = stored.get(ALGORITHM) in _HASH_BYTES.keys() - {algorithm}
    return has_same_hash and is_known_other and _can_be_of(user, algorithm)


def _can_be_of(user: Row, algorithm: str) -> bool:
    """Tell whether the account's hash has the length that this algorithm gives."""
    try:
        return len(base64.b64decode(user.get("password_hash") or "")) == _HASH_BYTES.get(algorithm)
    except (TypeError, ValueError):  # The import will say what is wrong with it.
        return False
