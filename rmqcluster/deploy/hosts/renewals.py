"""Finds the certificates that a running member can take without a restart: same names, and the same trusted CAs."""

from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts


def renewed_files(host: HostFacts, wanted: FileSet) -> dict[str, bytes]:
    """Return those of the `wanted` files that merely renew a certificate of this host's running member."""
    if not host.member.runs or host.has_expired_certificate or host.files.get(layout.CA) != wanted.get(layout.CA):
        return {}
    names = {layout.CERTIFICATE, layout.PUBLIC_CERTIFICATE} & host.files.keys() & wanted.keys()
    changed = sorted(name for name in names - {*host.edited_files} if host.files[name] != wanted[name])
    return {name: wanted[name] for name in changed if _has_same_names(host.files[name], wanted[name])}


def _has_same_names(before: bytes, after: bytes) -> bool:
    from rmqcluster.deploy.pki.contents import alternative_names  # the hosts have no `cryptography`

    return alternative_names(before) == alternative_names(after)
