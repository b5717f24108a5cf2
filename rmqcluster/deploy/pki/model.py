"""Records that describe which certificates a cluster needs, and what is known about those that it has."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from pathlib import Path

from rmqcluster.base.config import parse

# A generated certificate or CA is renewed once it has less than this left. Only `up` can do that, and nobody may run it
# for years, so this is longer than a cluster lives.
RENEW_WITHIN = timedelta(days=20 * 365)


def extension_notice(bundle: Path | str) -> str:
    """Say what clients have to do after the CA in this file was extended."""
    return (
        "The certificates get a life of 100 years, from the same CA. Clients keep working, but their copy of it ends "
        f"ten years after it was made. Before then, give them the new {bundle}"
    )


@dataclass(frozen=True, slots=True)
class Leaf:
    """A certificate that a server needs, with the hosts for which it has to be valid.

    With `is_client`, it also has to work as a client certificate. Only such a certificate can open a connection between
    brokers (Erlang distribution).
    """

    name: str
    hosts: tuple[str, ...]  # names and IP addresses
    is_client: bool = False
    spare_hosts: tuple[str, ...] = ()  # a new certificate names these too, but none is replaced for them


def names_for_streams(host: str) -> tuple[str, ...]:
    """Return the name that a member's certificate needs for streams on the machine `host`, if it can have that name.

    A stream's leader first calls a replica by the first label of its machine's name, whatever the node is called. It
    should go on to the node's name if the certificate lacks that. But Erlang 29 reports the mismatch with an alert
    after which the replica accepts no further connection, and the stream then confirms nothing.
    """
    return (host.partition(".")[0].lower(),) if parse.HOST.fullmatch(host) and not parse.is_ip_address(host) else ()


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
