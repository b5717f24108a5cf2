"""Adapts the files of a lost cluster to the hosts on which it is restored. Pure."""

import re
from collections.abc import Collection, Mapping

from rmqcluster.base.config import table
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.backups.cluster_files import OUTSIDE, SERVER_ADDRESSES, ClusterFiles, SavedFile
from rmqcluster.destinations.destination import TO, BackupDestination
from rmqcluster.errors import OperationRefused

_KEY_FILE = f"{OUTSIDE}/backup_ssh_key"
_ONE_NODE = re.compile(r"\s*node\.(?:hostname|id)\s*==\s*(\S+)\s*")


def is_over_ssh(saved: ClusterFiles) -> bool:
    return HOSTS_VARIABLE in saved.settings


def on_swarm(saved: ClusterFiles, nodes: Collection[str]) -> ClusterFiles:
    """Return the files without the placements on nodes that are gone. `nodes` has the present names and ids."""
    named = {name: _ONE_NODE.fullmatch(value) for name, value in saved.settings.items() if name.endswith("_PLACEMENT")}
    return saved.with_settings({name: "" for name, match in named.items() if match and match[1] not in nodes})


def in_role(saved: ClusterFiles, environ: Mapping[str, str], *, is_standby: bool) -> ClusterFiles:
    """Return the files for a site that serves at once, or for a standby. Raises OperationRefused.

    A standby runs beside the saved site. So it must not use that one's Redis or PostgreSQL, nor say that it is alive.
    """
    if not is_standby:
        return saved.with_settings({table.FOUND_AS_STANDBY.name: ""})
    shared = [row.name for row in SERVER_ADDRESSES if row.name in saved.settings]
    if unset := [name for name in shared if not environ.get(name)]:
        raise OperationRefused(
            f"refused, nothing was changed: the saved site sets {', '.join(unset)}, and a standby needs servers of its "
            "own. Export that with this site's value, and type this again"
        )
    own = {name: environ.get(name, "") for name in (*shared, table.HEARTBEAT_URL.name)}
    return saved.with_settings(own | {table.FOUND_AS_STANDBY.name: "true"})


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
