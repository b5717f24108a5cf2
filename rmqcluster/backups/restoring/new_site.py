"""Adapts the files of a lost cluster to the hosts on which it is restored. Pure."""

import re
from collections.abc import Collection, Mapping

from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.backups.cluster_files import OUTSIDE, ClusterFiles, SavedFile
from rmqcluster.destinations import destination

_S3_LOGIN = (
    destination.S3_ENDPOINT,
    destination.S3_REGION,
    destination.S3_CA,
    destination.S3_KEY_ID,
    destination.S3_SECRET,
)
_SSH_KEY = f"{OUTSIDE}/backup_ssh_key"
_ONE_NODE = re.compile(r"\s*node\.(?:hostname|id)\s*==\s*(\S+)\s*")


def is_over_ssh(saved: ClusterFiles) -> bool:
    return HOSTS_VARIABLE in saved.settings


def on_swarm(saved: ClusterFiles, nodes: Collection[str]) -> ClusterFiles:
    """Return the files without the placements on nodes that are gone. `nodes` has the present names and ids."""
    named = {name: _ONE_NODE.fullmatch(value) for name, value in saved.settings.items() if name.endswith("_PLACEMENT")}
    return saved.with_settings({name: "" for name, match in named.items() if match and match[1] not in nodes})


def with_destination(
    saved: ClusterFiles, address: str, login: Mapping[str, str], ssh_key: bytes | None
) -> ClusterFiles:
    """Return the files with the address and the login that have just worked, since the saved ones may be revoked.

    `ssh_key` is the private key for sftp, and None for S3.
    """
    if ssh_key is None:
        return saved.with_settings(
            {destination.TO: address, **{name: " ".join(login.get(name, "").splitlines()) for name in _S3_LOGIN}}
        )
    with_key = ClusterFiles({**saved.files, _SSH_KEY: SavedFile(ssh_key)})
    host_key = " ".join(login[destination.SSH_HOST_KEY].split())
    return with_key.with_settings(
        {destination.TO: address, destination.SSH_KEY_FILE: _SSH_KEY, destination.SSH_HOST_KEY: host_key}
    )
