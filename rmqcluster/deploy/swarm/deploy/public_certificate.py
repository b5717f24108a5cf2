"""The stack's certificate for clients outside it: its files, and which clients a change of it affects."""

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

CA, CERT, KEY = "TLS_PUBLIC_CA", "TLS_PUBLIC_CERT", "TLS_PUBLIC_KEY"


def pem_file(project: Project, variable: str) -> Path:
    """The file that a variable names. Raises ConfigurationError."""
    if "-----" in project.variables[variable]:
        raise ConfigurationError(f"{variable} takes the path of a PEM file, not its content. Correct it in .env")
    return project.directory / os.path.expanduser(project.variables[variable])  # noqa: PTH111 - pathlib's can raise


def wanted(project: Project, services: Mapping[str, Service]) -> PublicCertificate | None:
    """Raises ConfigurationError for one that clients would refuse.

    One that the members have already is not verified again, so that its expiry holds up no other change.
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
    """The usual advice, to grant access, would open all of certbot's keys."""
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except PermissionError:
        raise ConfigurationError(
            f"{variable}: this user may not read {path}. If only root may, as with certbot, "
            "name a copy that a deploy hook makes: see docs/tls.md"
        ) from None
    except (OSError, ValueError):
        return  # reading it names the cause


def warnings(setup: TlsSetup, services: Mapping[str, Service]) -> Iterator[str]:
    """The names that clients may be using, and for which they will get a certificate of another CA."""
    members = [member for member in having_role(services, BROKER_ROLE) if STAGE_LABEL in member.labels]
    if not members:
        return
    before = sorted({name for member in members for name in member.labels.get(PUBLIC_NAMES, "").split()})
    after = setup.public.names if setup.public else ()
    own_names = dns_names(setup.files[BROKER_ROLE].cert)
    both = {name for name in own_names if covers(after, name)} | {name for name in after if covers(own_names, name)}
    if taken := sorted(name for name in both if not covers(before, name)):
        yield (
            f"clients of {', '.join(taken)} will get the public certificate. "
            f"Those that trust only {setup.ca} will refuse it: let them trust both CAs first"
        )
    if dropped := [name for name in before if not covers(after, name)]:
        yield f"clients of {', '.join(dropped)} will no longer get a public certificate"
