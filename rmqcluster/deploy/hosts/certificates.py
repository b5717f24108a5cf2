"""Provides the hosts' certificates: from the CA in the operator's directory, or from the files that `.env` names.

The CA's key never leaves that directory. The functions raise ConfigurationError. They import `pki` only when they need
it, because the hosts have no `cryptography`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from rmqcluster.base.commands import DOWN_UP
from rmqcluster.base.config.public_certificate import usable_names
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts, digest
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.hosts.project import HostsProject, host_of
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, extension_notice, names_for_streams
from rmqcluster.errors import ConfigurationError

DIRECTORY = "tls"


@dataclass(frozen=True, slots=True, repr=False)
class IssuedCertificates:
    """The content of the PEM files. Each certificate comes with its key."""

    ca: bytes = b""
    members: Mapping[str, bytes] = field(default_factory=dict)  # each has its own, so growing replaces none
    redis: bytes = b""
    public: bytes = b""
    warnings: tuple[str, ...] = ()

    @property
    def fingerprints(self) -> dict[str, str]:
        """A hash of each file that members get, by its description."""
        files = {f"the certificate of {name}": content for name, content in self.members.items()}
        files |= {"the CA": self.ca, "the public certificate": self.public}
        return {name: digest(content)[:16] for name, content in files.items() if content}

    def fit(self, host: HostFacts) -> bool:
        """Tell whether this host's member and the servers with these certificates would trust each other."""
        from rmqcluster.deploy.pki.contents import is_trusted

        is_accepted = is_trusted(host.files.get(layout.CERTIFICATE, b""), self.ca)
        return is_accepted and is_trusted(self.members[host.name], host.files.get(layout.CA, b""))


def ca_file(project: HostsProject) -> str:
    """Return the path of the file that clients have to trust."""
    if project.provides_certificate:
        return str(project.provided_files.own().ca)
    return str(project.directory / DIRECTORY / layout.CA)


def issue(fleet: HostFleet, mode: TlsMode, *, renew: bool = False) -> IssuedCertificates:
    """Return the certificates for a change to this mode, and issue those that are missing or due.

    They are refused if the running members could not talk to servers that have them.
    """
    project = fleet.project
    trusting = [facts for facts in fleet.started.values() if layout.CA in facts.files]
    if project.has_own_certificates or (mode is TlsMode.OFF and not trusting):
        return IssuedCertificates()
    from rmqcluster.deploy.pki import contents, local

    # The files of a host that were edited there say nothing about the directory.
    peers = [
        facts
        for facts in trusting
        if not facts.has_expired_certificate and not {layout.CA, layout.CERTIFICATE} & {*facts.edited_files}
    ]
    if peers and provided.CA not in project.variables and not local.has_authority(project.directory / DIRECTORY):
        raise _distrust(project)
    issued = _provided(fleet) if project.provides_certificate else _generated(fleet, renew=renew)
    if not all(map(issued.fit, peers)):
        raise _distrust(project)
    if not project.provides_certificate and any(
        contents.ends_too_soon(facts.files[layout.CERTIFICATE]) for facts in peers
    ):
        issued = replace(issued, warnings=(extension_notice(ca_file(project)),))
    return issued if mode is TlsMode.OFF else _with_public(issued, project, trusting)


def advance_authority(fleet: HostFleet) -> AuthorityStage:
    """Go to the next stage of replacing the CA, unless a member lacks the present one. Return the stage to deploy."""
    from rmqcluster.deploy.pki import local

    directory = fleet.project.directory / DIRECTORY
    issued = issue(fleet, fleet.project.tls)
    is_deployed = all(
        facts.files.get(layout.CA) == issued.ca and facts.files.get(layout.CERTIFICATE) == issued.members[facts.name]
        for facts in fleet.started.values()
    )
    return local.advance(directory) if is_deployed else local.stage(directory)


def _generated(fleet: HostFleet, *, renew: bool) -> IssuedCertificates:
    from rmqcluster.deploy.pki import local

    project = fleet.project
    directory = project.directory / DIRECTORY
    leaves = {}
    for name in _members(fleet):
        host_name = fleet.facts[name].host_name
        own_names = [name, host_name, host_of(fleet.hosts[name].destination), *names_for_streams(host_name)]
        names = dict.fromkeys([*own_names, "localhost", "127.0.0.1", *project.tls_names])
        leaves[name] = Leaf(f"member-{name}", tuple(names), is_client=True)
    redis_leaves = [Leaf("redis", (fleet.facts[fleet.redis_host].host_name,))] if fleet.redis_host else []
    other_ca = project.provided_files.path(provided.CA) if provided.CA in project.variables else None
    files = local.ensure(directory, [*leaves.values(), *redis_leaves], renew=renew, also_trusted=other_ca)
    return IssuedCertificates(
        (directory / local.BUNDLE).read_bytes(),
        {name: files[leaf.name].cert.read_bytes() for name, leaf in leaves.items()},
        files["redis"].cert.read_bytes() if redis_leaves else b"",
    )


def _provided(fleet: HostFleet) -> IssuedCertificates:
    """Check and return the operator's certificate, which all members and Redis share."""
    from rmqcluster.deploy.pki import checks, contents

    files = fleet.project.provided_files.own()
    redis_names = [fleet.facts[fleet.redis_host].host_name] if fleet.redis_host else []
    names = dict.fromkeys([*_members(fleet), *redis_names, *fleet.project.tls_names])
    checks.check(files, Leaf("member", tuple(names), is_client=True))
    certificate = contents.with_key(files.cert, files.key)
    return IssuedCertificates(files.ca.read_bytes(), dict.fromkeys(_members(fleet), certificate), certificate)


def _members(fleet: HostFleet) -> list[str]:
    return list(dict.fromkeys(facts.name for facts in fleet.facts.values()))


def _with_public(issued: IssuedCertificates, project: HostsProject, with_tls: list[HostFacts]) -> IssuedCertificates:
    """Add any public certificate, and the warnings for clients of the members that already run `with_tls`."""
    from rmqcluster.deploy.pki import contents

    deployed = [facts.files.get(layout.PUBLIC_CERTIFICATE, b"") for facts in with_tls]
    public = project.provided_files.public({contents.fingerprint(chain) for chain in deployed})
    old_names = usable_names(name for chain in deployed for name in contents.dns_names(chain))
    own_names = [name for facts in with_tls for name in contents.dns_names(issued.members[facts.name])]
    warnings = provided.public_name_warnings(old_names, public.names if public else (), own_names, ca_file(project))
    content = contents.with_key(public.cert, public.key) if public else b""
    return replace(issued, public=content, warnings=(*issued.warnings, *warnings))


def _distrust(project: HostsProject) -> ConfigurationError:
    directory = project.directory / DIRECTORY
    if provided.CA in project.variables:
        steps = provided.authority_change_steps(directory / layout.CA)
        return ConfigurationError(f"the running members and the new certificate would not trust each other. {steps}")
    return ConfigurationError(
        f"the members trust a CA that is not in {directory}. Copy that directory from where they were last deployed "
        f"or, if the CA is your own, keep it in {provided.CA}. If it is lost, accept an outage and a new CA:  {DOWN_UP}"
    )


def renewed_files(host: HostFacts, wanted: FileSet) -> dict[str, bytes]:
    """Return those of the `wanted` files that merely renew a certificate of this host's running member.

    It can take them without a restart, because they have no new name, and the trusted CAs stay the same.
    """
    if not host.member.runs or host.has_expired_certificate or host.files.get(layout.CA) != wanted.get(layout.CA):
        return {}
    names = {layout.CERTIFICATE, layout.PUBLIC_CERTIFICATE} & host.files.keys() & wanted.keys()
    changed = sorted(name for name in names - {*host.edited_files} if host.files[name] != wanted[name])
    return {name: wanted[name] for name in changed if _is_renewal(name, host.files[name], wanted[name])}


def _is_renewal(file: str, before: bytes, after: bytes) -> bool:
    from rmqcluster.deploy.pki.contents import alternative_names  # the hosts have no `cryptography`

    if file == layout.PUBLIC_CERTIFICATE:  # its names are in the broker's configuration
        return alternative_names(before) == alternative_names(after)
    return alternative_names(before) >= alternative_names(after)  # it may still name a host that its member has left
