"""Loads the stack's *public certificate*, and finds the clients that a change of it affects.

This is an optional second certificate, usually from a public CA. The members offer it to clients outside the stack that
ask for one of its names.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path

from rmqcluster.base.config.certificates import dns_names
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.pki.model import PublicCertificate
from rmqcluster.deploy.pki.provided import ProvidedFiles
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, Service
from rmqcluster.deploy.swarm.project.tls_stages import PUBLIC, PUBLIC_NAMES, STAGE_LABEL, TlsSetup, having_role
from rmqcluster.deploy.swarm.project.wanted import Project


def pem_file(project: Project, variable: str) -> Path:
    """Return the path that a variable names. Raises ConfigurationError if it holds PEM content instead of a path."""
    return ProvidedFiles(project.directory, project.variables).path(variable)


def wanted(project: Project, services: Mapping[str, Service]) -> PublicCertificate | None:
    """Return the public certificate that `.env` names, or None if it names none.

    Raises ConfigurationError if clients would refuse it. A certificate that the members already have is not verified
    again, so that its expiry does not hold up other changes.
    """
    deployed = {member.labels.get(PUBLIC) for member in having_role(services, BROKER_ROLE)}
    return ProvidedFiles(project.directory, project.variables).public(deployed)


def warnings(setup: TlsSetup, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a warning about the host names for which clients will get a certificate from another CA than before."""
    members = [member for member in having_role(services, BROKER_ROLE) if STAGE_LABEL in member.labels]
    if not members:
        return
    old_names = sorted({name for member in members for name in member.labels.get(PUBLIC_NAMES, "").split()})
    new_names = setup.public.names if setup.public else ()
    own_names = dns_names(setup.files[BROKER_ROLE].cert)
    yield from provided.public_name_warnings(old_names, new_names, own_names, setup.ca)
