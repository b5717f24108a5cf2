"""Signs what we trust in a global parameter: any policymaker may write one, and only holders of the cookie can sign.

A signature is the digest of the content, a dot, and a MAC of that digest. It goes into the field `SIGNATURE` of the
parameter's value, where a cookie rotation renews it without having to know what it covers.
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
    """For one parameter. The first key signs, and all verify. A key opens nothing else, so it may be handed on."""

    keys: tuple[Secret, ...]

    def sign(self, content: object) -> str:
        """`content` is anything that JSON can hold. Raises ConfigurationError without a key."""
        return self._signature(_digest(content))

    def has_signed(self, content: object, signature: object) -> bool:
        return self._signed_digest(signature) == _digest(content)

    def renewed(self, signature: object) -> str | None:
        """With the first key. None unless one of the keys has made it."""
        digest = self._signed_digest(signature)
        return None if digest is None else self._signature(digest)

    def _signature(self, digest: str) -> str:
        if not self.keys:
            raise ConfigurationError("RABBITMQ_ERLANG_COOKIE: required; give the cookie that the members have")
        return f"{digest}.{_mac(self.keys[0], digest)}"

    def _signed_digest(self, signature: object) -> str | None:
        if not isinstance(signature, str) or not signature.isascii():
            return None
        digest, _, mac = signature.partition(".")
        return digest if any(hmac.compare_digest(_mac(key, digest), mac) for key in self.keys) else None


def signer(settings: Settings, parameter: str) -> Signer:
    """With the cookies that are valid now. Get a new one for each use: a rotation changes them."""
    return signer_with(keyring(settings).accepted, parameter)


def signer_with(cookies: Iterable[Secret], parameter: str) -> Signer:
    return Signer(tuple(Secret(keyed_hash(cookie, f"global parameter {parameter}")) for cookie in cookies))


def _mac(key: Secret, digest: str) -> str:
    return hmac.new(key.value.encode(), digest.encode(), hashlib.sha256).hexdigest()


def _digest(content: object) -> str:
    return hashlib.sha256(json.dumps(_as_stored(content), sort_keys=True).encode()).hexdigest()


def _as_stored(content: object) -> object:
    """RabbitMQ may give an empty object back as an empty list."""
    if isinstance(content, dict):
        return {name: _as_stored(value) for name, value in content.items()} or []
    return [_as_stored(value) for value in content] if isinstance(content, list | tuple) else content
