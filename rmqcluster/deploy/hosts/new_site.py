"""Adapts the files of a lost cluster to the hosts over ssh on which it is restored. Pure."""

from rmqcluster.base.config import table
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.hosts.project import CLUSTER_ID, REDIS_ON, host_of, members
from rmqcluster.deploy.rollout.model import SIZES
from rmqcluster.errors import WrongArgument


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
