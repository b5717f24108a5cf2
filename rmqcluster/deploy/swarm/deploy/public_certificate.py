"""Loads the stack's *public certificate*, and finds the clients that a change of it affects.

This is an optional second certificate, usually from a public CA. The members offer it to clients outside the stack that
ask for one of its names.
"""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from rmqcluster.base.config.certificates import dns_names
from rmqcluster.base.config.public_certificate import covers
from rmqcluster.deploy.pki.model import PublicCertificate
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, Service
from rmqcluster.deploy.swarm.project.tls_stages import PUBLIC, PUBLIC_NAMES, STAGE_LABEL, TlsSetup, having_role
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError

CA = "TLS_PUBLIC_CA"
CERT = "TLS_PUBLIC_CERT"
KEY = "TLS_PUBLIC_KEY"


def pem_file(project: Project, variable: str) -> Path:
    """Return the path that a variable names. Raises ConfigurationError if it holds PEM content instead of a path."""
    if "-----" in project.variables[variable]:
        raise ConfigurationError(f"{variable} takes the path of a PEM file, not its content. Correct it in .env")
    return project.directory / os.path.expanduser(project.variables[variable])  # noqa: PTH111 - pathlib's can raise


def wanted(project: Project, services: Mapping[str, Service]) -> PublicCertificate | None:
    """Return the public certificate that `.env` names, or None if it names none.

    Raises ConfigurationError if clients would refuse it. A certificate that the members already have is not verified
    again, so that its expiry does not hold up other changes.
    """
    from rmqcluster.deploy.pki import checks  # the members' image has no `cryptography`

    if not any(project.variables.get(name) for name in (CA, CERT, KEY)):
        return None
    if missing := [name for name in (CERT, KEY) if not project.variables.get(name)]:
        raise ConfigurationError(f"a public certificate needs {CERT} and {KEY}. Set {missing[0]} in .env")
    for variable in (CERT, KEY):
        _check_permission(variable, pem_file(project, variable))
    public = checks.read_public(pem_file(project, CERT), pem_file(project, KEY))
    if {member.labels.get(PUBLIC) for member in having_role(services, BROKER_ROLE)} != {public.fingerprint}:
        checks.verify_public(public, pem_file(project, CA) if project.variables.get(CA) else None)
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


def warnings(setup: TlsSetup, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a warning about the host names for which clients will get a certificate from another CA than before."""
    members = [member for member in having_role(services, BROKER_ROLE) if STAGE_LABEL in member.labels]
    if not members:
        return
    old_names = sorted({name for member in members for name in member.labels.get(PUBLIC_NAMES, "").split()})
    new_names = setup.public.names if setup.public else ()
    own_names = dns_names(setup.files[BROKER_ROLE].cert)
    shared_names = {name for name in own_names if covers(new_names, name)} | {
        name for name in new_names if covers(own_names, name)
    }
    if taken_over := sorted(name for name in shared_names if not covers(old_names, name)):
        yield (
            f"clients of {', '.join(taken_over)} will get the public certificate. "
            f"Those that trust only {setup.ca} will refuse it: let them trust both CAs first"
        )
    if dropped := [name for name in old_names if not covers(new_names, name)]:
        yield f"clients of {', '.join(dropped)} will no longer get a public certificate"
