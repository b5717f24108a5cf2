"""The requests with which an agent looks at the network from its host. They change nothing."""

import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

CONNECT_SECONDS = 3.0
PROBES_AT_ONCE = 64


class NetworkRequests:
    """The part of `Machine` that resolves names and tries ports."""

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
