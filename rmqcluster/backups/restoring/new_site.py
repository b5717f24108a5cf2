"""Adapts the files of a lost cluster to the hosts on which it is restored. Pure."""

import re
from collections.abc import Collection, Mapping

from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.backups.cluster_files import OUTSIDE, ClusterFiles, SavedFile
from rmqcluster.destinations.destination import TO, BackupDestination

_KEY_FILE = f"{OUTSIDE}/backup_ssh_key"
_ONE_NODE = re.compile(r"\s*node\.(?:hostname|id)\s*==\s*(\S+)\s*")


def is_over_ssh(saved: ClusterFiles) -> bool:
    return HOSTS_VARIABLE in saved.settings


def on_swarm(saved: ClusterFiles, nodes: Collection[str]) -> ClusterFiles:
    """Return the files without the placements on nodes that are gone. `nodes` has the present names and ids."""
    named = {name: _ONE_NODE.fullmatch(value) for name, value in saved.settings.items() if name.endswith("_PLACEMENT")}
    return saved.with_settings({name: "" for name, match in named.items() if match and match[1] not in nodes})


def with_destination(
    saved: ClusterFiles, kind: type[BackupDestination], address: str, login: Mapping[str, str], key: bytes
) -> ClusterFiles:
    """Return the files with the address and the login that have just worked, since the saved ones may be revoked.

    `key` is the content of the destination's key file, if its kind has one.
    """
    settings = {TO: address, **{row.name: " ".join(login.get(row.name, "").splitlines()) for row in kind.SETTINGS}}
    if kind.KEY_FILE is None:
        return saved.with_settings(settings)
    with_key = ClusterFiles({**saved.files, _KEY_FILE: SavedFile(key)})
    return with_key.with_settings(settings | {kind.KEY_FILE.name: _KEY_FILE})
