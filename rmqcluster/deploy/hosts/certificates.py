"""Issues the hosts' certificates from the CA in the operator's directory. The CA's key never leaves that directory."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.project import host_of
from rmqcluster.deploy.pki.model import Leaf
from rmqcluster.errors import ConfigurationError

DIRECTORY = "tls"


@dataclass(frozen=True, slots=True, repr=False)
class IssuedCertificates:
    """The content of the PEM files. Each certificate comes with its key."""

    ca: bytes = b""
    members: Mapping[str, bytes] = field(default_factory=dict)  # each has its own, so growing replaces none
    redis: bytes = b""


def issue(fleet: HostFleet, mode: TlsMode, *, renew: bool = False) -> IssuedCertificates:
    """Return the certificates for a change to this mode, and issue those that are missing or due.

    Raises ConfigurationError if the running members trust another CA than the directory has.
    """
    project = fleet.project
    trusting = [facts for facts in fleet.started.values() if layout.CA in facts.files]
    if project.has_own_certificates or (mode is TlsMode.OFF and not trusting):
        return IssuedCertificates()
    from rmqcluster.deploy.pki import local  # the hosts have no `cryptography`

    directory = project.directory / DIRECTORY
    bundle = directory / local.BUNDLE
    trusted = {facts.files[layout.CA] for facts in trusting if not facts.has_expired_certificate}
    if trusted and not (bundle.is_file() and bundle.read_bytes() in trusted):
        raise ConfigurationError(
            f"the members trust a CA that is not in {directory}. Copy that directory from where TLS was turned on"
        )
    leaves = {}
    for name, host in fleet.hosts.items():
        names = dict.fromkeys([name, host_of(host.destination), "localhost", "127.0.0.1", *project.tls_names])
        leaves[name] = Leaf(f"member-{name}", tuple(names), is_client=True)
    redis_leaves = [Leaf("redis", (fleet.redis_host,))] if fleet.redis_host else []
    files = local.ensure(directory, [*leaves.values(), *redis_leaves], renew=renew)
    return IssuedCertificates(
        bundle.read_bytes(),
        {name: files[leaf.name].cert.read_bytes() for name, leaf in leaves.items()},
        files["redis"].cert.read_bytes() if redis_leaves else b"",
    )
