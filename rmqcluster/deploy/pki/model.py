"""Records that describe which certificates a cluster needs, and what is known about those that it has."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from pathlib import Path

RENEW_WITHIN = timedelta(days=30)  # a generated certificate is renewed once it has less than this left


@dataclass(frozen=True, slots=True)
class Leaf:
    """A certificate that a server needs, with the hosts for which it has to be valid.

    With `is_client`, it also has to work as a client certificate. Only such a certificate can open a connection between
    brokers (Erlang distribution).
    """

    name: str
    hosts: tuple[str, ...]  # names and IP addresses
    is_client: bool = False


@dataclass(frozen=True, slots=True)
class PemFiles:
    """The paths of a server's TLS files.

    `ca` may be a bundle of several CAs, and `cert` a chain. `cert` and `key` may be the same file.
    """

    ca: Path
    cert: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Trust:
    """The CAs that a server `trusts`, and those that a peer `needs` to verify its certificate, as fingerprints.

    One side accepts another if it trusts all the CAs that the other needs.
    """

    trusts: frozenset[str]
    needs: frozenset[str]
    expires: datetime  # the earliest expiry of any certificate in the chain


@dataclass(frozen=True, slots=True)
class PublicCertificate:
    """A second certificate, which is offered to the clients that ask for one of its `names`.

    Its CA is not added to those that the cluster's own services trust.
    """

    cert: Path
    key: Path
    names: tuple[str, ...]
    fingerprint: str  # of the whole chain
    expires: datetime


class AuthorityStage(StrEnum):
    """The stages of replacing a local CA, in order.

    Each stage has to reach all servers and clients before the next one begins.
    """

    BOTH_TRUSTED = "trust a new CA beside the old one"
    REISSUED = "use certificates of the new CA"
    SINGLE = "stop trusting the old CA"  # also the stage while no replacement is under way
