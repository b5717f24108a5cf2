"""The files with which a host keeps the names of moved members in `/etc/hosts`. Pure."""

import inspect
import re
from collections.abc import Mapping, Sequence

from rmqcluster.deploy.hosts import aliases, layout
from rmqcluster.deploy.hosts.facts import FileSet

_WATCH = f"""\
[Unit]
Description=Watches {layout.HOSTS_FILE} for the names of rmqcluster's moved members

[Path]
PathChanged={layout.HOSTS_FILE}

[Install]
WantedBy=multi-user.target
"""
_SERVICE = """\
[Unit]
Description=Names of rmqcluster's moved members
After=cloud-init.service cloud-init-network.service
Before={member}
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart={python} -I {script} {file} {hosts}

[Install]
WantedBy=multi-user.target
"""


def files_for(addresses: Mapping[str, Sequence[str]], python: str) -> FileSet:
    """Return the files for these addresses by name, or none if there is no name."""
    if not addresses:
        return {}
    service = _SERVICE.format(
        member=layout.UNIT,
        python=python,
        script=layout.ALIAS_FILES[layout.ALIAS_SCRIPT].path,
        file=layout.ALIAS_FILES[layout.ALIASES].path,
        hosts=layout.HOSTS_FILE,
    )
    return {
        layout.ALIASES: "".join(f"{name} {' '.join(addresses[name])}\n" for name in sorted(addresses)).encode(),
        layout.ALIAS_SCRIPT: inspect.getsource(aliases).encode(),
        layout.ALIAS_UNIT: service.encode(),
        layout.ALIAS_WATCH: _WATCH.encode(),
    }


def prefers_hosts_file(nsswitch: str) -> bool:
    """Tell whether a host with this `nsswitch.conf` looks into its hosts file before it asks DNS."""
    match = re.search(r"^\s*hosts:([^#\n]*)", nsswitch, re.MULTILINE)
    sources = [source for source in (match[1].split() if match else ["files"]) if source in ("files", "resolve", "dns")]
    return bool(sources) and sources[0] != "dns"
