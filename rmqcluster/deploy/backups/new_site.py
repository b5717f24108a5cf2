"""Adapts the files of a lost cluster to the hosts on which it is restored. Pure."""

import re
from collections.abc import Collection, Mapping

from rmqcluster.base.config import table
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.backups import destination
from rmqcluster.deploy.backups.cluster_files import OUTSIDE, ClusterFiles, SavedFile
from rmqcluster.deploy.hosts.project import CLUSTER_ID, REDIS_ON, host_of, members
from rmqcluster.deploy.rollout.model import SIZES
from rmqcluster.errors import WrongArgument

_S3_LOGIN = (destination.S3_ENDPOINT, destination.S3_REGION, destination.S3_KEY_ID, destination.S3_SECRET)
_SSH_KEY = f"{OUTSIDE}/backup_ssh_key"
_ONE_NODE = re.compile(r"\s*node\.(?:hostname|id)\s*==\s*(\S+)\s*")


def is_over_ssh(saved: ClusterFiles) -> bool:
    return HOSTS_VARIABLE in saved.settings


def over_ssh(saved: ClusterFiles, typed_hosts: str | None, cluster_id: str) -> ClusterFiles:
    """Return the files for these hosts, or for reinstalled ones with the saved names. Raises WrongArgument.

    The new `cluster_id` makes `up` refuse any host that still belongs to the saved cluster.
    """
    settings = {CLUSTER_ID: cluster_id}
    if typed_hosts is not None:
        try:
            hosts = list(members(typed_hosts))
        except ValueError as allowed:
            raise WrongArgument(f"--hosts is not valid; give {allowed}. Nothing was done") from None
        if len(hosts) not in SIZES:
            raise WrongArgument(f"a cluster has 1, 3, 5 or 7 members, and --hosts names {len(hosts)}. Nothing was done")
        settings |= {HOSTS_VARIABLE: ",".join(hosts), table.SIZE.name: ""}
        settings |= {REDIS_ON: host_of(hosts[0])} if REDIS_ON in saved.settings else {}
    return saved.with_settings(settings)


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
        return saved.with_settings({destination.TO: address, **{name: login.get(name, "") for name in _S3_LOGIN}})
    with_key = ClusterFiles({**saved.files, _SSH_KEY: SavedFile(ssh_key)})
    host_key = " ".join(login[destination.SSH_HOST_KEY].split())
    return with_key.with_settings(
        {destination.TO: address, destination.SSH_KEY_FILE: _SSH_KEY, destination.SSH_HOST_KEY: host_key}
    )
