"""Signs the data that rmqcluster stores in RabbitMQ's global parameters.

Any account with the `policymaker` tag may write a global parameter, but only holders of the cookie can sign one. A
signature consists of the content's digest, a dot, and a MAC of that digest. It goes into the field `SIGNATURE` of the
parameter's value, where a cookie rotation can renew it without knowing which content it covers.
"""

import hashlib
import hmac
import json
from collections.abc import Iterable
from dataclasses import dataclass

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.errors import ConfigurationError

SIGNATURE = "signature"


@dataclass(frozen=True, slots=True)
class Signer:
    """Signs and verifies one global parameter. The first key signs, and every key is accepted when verifying.

    The keys are useless for anything but this parameter, so they may be handed to another process.
    """

    keys: tuple[Secret, ...]

    def sign(self, content: object) -> str:
        """Return the signature of `content`, which is any JSON value. Raises ConfigurationError if there is no key."""
        return self._signature(_digest(content))

    def has_signed(self, content: object, signature: object) -> bool:
        """Tell whether `signature` was made for this content, with one of the keys."""
        return self._signed_digest(signature) == _digest(content)

    def renewed(self, signature: object) -> str | None:
        """Return the signature made again with the first key, or None if none of the keys has made it."""
        digest = self._signed_digest(signature)
        return None if digest is None else self._signature(digest)

    def _signature(self, digest: str) -> str:
        if not self.keys:
            raise ConfigurationError("RABBITMQ_ERLANG_COOKIE: required; give the cookie that the members have")
        return f"{digest}.{_mac(self.keys[0], digest)}"

    def _signed_digest(self, signature: object) -> str | None:
        """Return the digest in a signature if its MAC is valid under one of the keys, and otherwise None."""
        if not isinstance(signature, str) or not signature.isascii():
            return None
        digest, _, mac = signature.partition(".")
        return digest if any(hmac.compare_digest(_mac(key, digest), mac) for key in self.keys) else None


def signer(settings: Settings, parameter: str) -> Signer:
    """Return a parameter's signer for the cookies that are valid now.

    Get a new one for each use, because a rotation changes the cookies.
    """
    return signer_with(keyring(settings).accepted, parameter)


def signer_with(cookies: Iterable[Secret], parameter: str) -> Signer:
    """Return a parameter's signer whose keys are derived from `cookies`."""
    return Signer(tuple(Secret(keyed_hash(cookie, f"global parameter {parameter}")) for cookie in cookies))


def _mac(key: Secret, digest: str) -> str:
    return hmac.new(key.value.encode(), digest.encode(), hashlib.sha256).hexdigest()


def _digest(content: object) -> str:
    return hashlib.sha256(json.dumps(_as_stored(content), sort_keys=True).encode()).hexdigest()


def _as_stored(content: object) -> object:
    """Replace each empty object with an empty list, which is how RabbitMQ may give it back. Both then hash alike."""
    if isinstance(content, dict):
        return {name: _as_stored(value) for name, value in content.items()} or []
    return [_as_stored(value) for value in content] if isinstance(content, list | tuple) else content
