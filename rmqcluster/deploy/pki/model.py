"""What is asked of certificates, and what is known about them."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Leaf:
    """A certificate that a server needs. Only one that `is_client` as well opens Erlang's distribution."""

    name: str
    hosts: tuple[str, ...]  # names and IP addresses
    is_client: bool = False


@dataclass(frozen=True, slots=True)
class PemFiles:
    """`ca` may be a bundle and `cert` a chain; `cert` and `key` may be one file."""

    ca: Path
    cert: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Trust:
    """CAs by their fingerprints. One side accepts another if it `trusts` all that the other `needs`."""

    trusts: frozenset[str]
    needs: frozenset[str]
    expires: datetime  # the first certificate of the chain to do so


@dataclass(frozen=True, slots=True)
class PublicCertificate:
    """For clients that ask for one of its `names`. Nothing in the cluster trusts its CA."""

    cert: Path
    key: Path
    names: tuple[str, ...]
    fingerprint: str  # of the whole chain
    expires: datetime


class AuthorityStage(StrEnum):
    """Of replacing a local CA, in order. Each has to reach all servers and clients before the next begins."""

    BOTH_TRUSTED = "trust a new CA beside the old one"
    REISSUED = "use certificates of the new CA"
    SINGLE = "stop trusting the old CA"  # also when no replacement is under way
