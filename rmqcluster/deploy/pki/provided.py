"""Finds the PEM files that the operator provides: a certificate for the cluster, or a public one for its clients."""

import os
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.commands import UP
from rmqcluster.base.config.public_certificate import covers
from rmqcluster.deploy.pki.model import PemFiles, PublicCertificate
from rmqcluster.errors import ConfigurationError

CA = "TLS_CA"
CERT = "TLS_CERT"
KEY = "TLS_KEY"
PUBLIC_CA = "TLS_PUBLIC_CA"
PUBLIC_CERT = "TLS_PUBLIC_CERT"
PUBLIC_KEY = "TLS_PUBLIC_KEY"
VARIABLES = (CA, CERT, KEY, PUBLIC_CA, PUBLIC_CERT, PUBLIC_KEY)


@dataclass(frozen=True, slots=True, repr=False)
class ProvidedFiles:
    """The files that the `variables` of a `.env` name, relative to `directory`. Methods raise ConfigurationError."""

    directory: Path
    variables: Mapping[str, str]

    def path(self, variable: str) -> Path:
        if "-----" in self.variables[variable]:
            raise ConfigurationError(f"{variable} takes the path of a PEM file, not its content. Correct it in .env")
        return self.directory / os.path.expanduser(self.variables[variable])  # noqa: PTH111 - pathlib's can raise

    def own(self) -> PemFiles:
        """Return the operator's own CA, certificate and key. All three have to be set."""
        if missing := [name for name in (CA, CERT, KEY) if not self.variables.get(name)]:
            raise ConfigurationError(f"your own certificate needs {CA}, {CERT} and {KEY}. Set {missing[0]} in .env")
        return PemFiles(*map(self.path, (CA, CERT, KEY)))

    def public(self, deployed: Set[str | None]) -> PublicCertificate | None:
        """Return the public certificate, verified as a client would, or None if there is none.

        `deployed` has the fingerprint of each member's. A certificate that all of them have is not verified again, so
        that its expiry does not hold up other changes.
        """
        from rmqcluster.deploy.pki import checks  # members have no `cryptography`

        if not any(self.variables.get(name) for name in (PUBLIC_CA, PUBLIC_CERT, PUBLIC_KEY)):
            return None
        if missing := [name for name in (PUBLIC_CERT, PUBLIC_KEY) if not self.variables.get(name)]:
            raise ConfigurationError(
                f"a public certificate needs {PUBLIC_CERT} and {PUBLIC_KEY}. Set {missing[0]} in .env"
            )
        for variable in (PUBLIC_CERT, PUBLIC_KEY):
            _check_permission(variable, self.path(variable))
        public = checks.read_public(self.path(PUBLIC_CERT), self.path(PUBLIC_KEY))
        if deployed != {public.fingerprint}:
            checks.verify_public(public, self.path(PUBLIC_CA) if self.variables.get(PUBLIC_CA) else None)
        return public


def _check_permission(variable: str, path: Path) -> None:
    """Raise ConfigurationError, with advice that suits certbot, if this user may not read the file.

    The usual advice is to grant access, which would open up all of certbot's keys.
    """
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except PermissionError:
        raise ConfigurationError(
            f"{variable}: this user may not read {path}. If only root may, as with certbot, "
            "name a copy that a deploy hook makes: see docs/tls.md"
        ) from None
    except (OSError, ValueError):
        return  # reading the file later reports any other error


def public_name_warnings(
    old_names: Sequence[str], new_names: Sequence[str], own_names: Sequence[str], ca: str
) -> Iterator[str]:
    """Yield the host names whose clients get a certificate from another CA when the public one's names change.

    `own_names` are those of the cluster's certificate, and `ca` is the path of its CA.
    """
    shared_names = {name for name in own_names if covers(new_names, name)} | {
        name for name in new_names if covers(own_names, name)
    }
    if taken_over := sorted(name for name in shared_names if not covers(old_names, name)):
        yield (
            f"clients of {', '.join(taken_over)} will get the public certificate. "
            f"Those that trust only {ca} will refuse it: let them trust both CAs first"
        )
    if dropped := [name for name in old_names if not covers(new_names, name)]:
        yield f"clients of {', '.join(dropped)} will no longer get a public certificate"


def authority_change_steps(local_bundle: Path) -> str:
    """Say how running servers get a certificate from another CA."""
    return (
        f"Change the CA in three steps, with {UP} after each: 1. {CA} names a file with the old and the new CA "
        f"(the local one is {local_bundle}); 2. the new {CERT} and {KEY}; 3. only the new CA in {CA}"
    )
