"""Finds the certificates that a running member can take without a restart: no new name, and the same trusted CAs."""

from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts


def renewed_files(host: HostFacts, wanted: FileSet) -> dict[str, bytes]:
    """Return those of the `wanted` files that merely renew a certificate of this host's running member."""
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
