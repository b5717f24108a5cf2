"""How a host finds and reaches the others: its agent's probes, and the files that keep the names of moved members."""

import inspect
import re
import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from rmqcluster.deploy.hosts import aliases, layout
from rmqcluster.deploy.hosts.facts import FileSet

CONNECT_SECONDS = 3.0
PROBES_AT_ONCE = 64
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


class NetworkRequests:
    """The part of `Machine` that resolves names and tries ports. Its requests change nothing."""

    def unresolved(self, names: Sequence[str]) -> list[str]:
        """Return those of these host names that have no address here."""
        failed = []
        for name in names:
            try:
                socket.getaddrinfo(name, None)
            except OSError:
                failed.append(name)
        return failed

    def reaches(self, host: str, ports: Sequence[int]) -> bool:
        """Tell whether one of a host's ports accepts a connection from here."""
        return any(_answer(host, port) == "open" for port in ports)

    def probe(self, ports: Mapping[str, Sequence[int]]) -> dict[str, list[str]]:
        """Connect to these ports of each host, and return "open", "refused" or "silent" for each."""
        with ThreadPoolExecutor(PROBES_AT_ONCE) as pool:
            answers = {host: [pool.submit(_answer, host, port) for port in ports[host]] for host in ports}
        return {host: [answer.result() for answer in answers[host]] for host in ports}

    def addresses_of(self, host: str) -> list[str]:
        """Return the addresses that a name has here, except those that are valid only on one link."""
        answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        return sorted({str(answer[4][0]) for answer in answers if not any(answer[4][3:])})

    def own_address(self, peer: str) -> str:
        """Return the address from which this host reaches another. No packet is sent."""
        family, _, _, _, address = socket.getaddrinfo(peer, 1, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])


def _answer(host: str, port: int) -> str:
    try:
        socket.create_connection((host, port), CONNECT_SECONDS).close()
    except ConnectionRefusedError:
        return "refused"
    except OSError:
        return "silent"
    return "open"


def alias_files(addresses: Mapping[str, Sequence[str]], python: str) -> FileSet:
    """Return the files that keep these addresses, by name, in `/etc/hosts`. There are none if there is no name."""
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
