"""Notes in the operator's directory where its cluster was last deployed.

The hosts keep the cluster's record themselves. This note finds that record once `.env` lists none of them.
"""

import json
from collections.abc import Mapping
from contextlib import suppress

from rmqcluster.base.atomic import write_file
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.hosts.project import HostsProject, destinations
from rmqcluster.errors import ConfigurationError

FILE = "last-hosts.json"


def read(project: HostsProject) -> dict[str, str]:
    """Return the members' names by destination, or nothing if this cluster has no note. Raises ConfigurationError."""
    path = project.directory / FILE
    try:
        hosts = parse_json(path.read_bytes()).get(project.cluster_id, {})
        return {destination: name.partition(" ")[0] for name in hosts for destination in destinations(hosts[name])}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise ConfigurationError(f"{path} cannot be read: {error}. For a new, empty cluster, delete it") from None


def write(project: HostsProject, hosts: Mapping[str, str]) -> None:
    """Note the destinations of the cluster's record, which are given by name. Raises OSError."""
    content = json.dumps({project.cluster_id: hosts}, indent=2, sort_keys=True) + "\n"
    write_file(project.directory / FILE, content.encode(), 0o644)


def forget(project: HostsProject) -> None:
    """Delete the note of a cluster that was removed. If it stays, `up` only looks for that cluster in vain."""
    with suppress(OSError):
        (project.directory / FILE).unlink()
