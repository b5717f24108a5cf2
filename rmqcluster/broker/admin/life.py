"""Does anything of a member that is taken for lost still answer? Checked directly, without Redis or the local broker.

An accepted connection is an answer, whatever follows, even from a hanging supervisor. epmd knows a broker from the
first moment of its boot. Refused, unreachable and silent are all no answer.
"""

import errno
import socket
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

from rmqcluster.base.timed_http import connect
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 2.0
NOT_ASKED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EACCES, errno.EPERM}  # local trouble


def signs_of_life(lost: Mapping[str, tuple[str, ...]], epmd_port: int) -> tuple[str, ...]:
    """What of these members (node name -> "host:port" …) answers, as text.

    All are asked in parallel, within seconds. Raises BrokerUnavailable when this machine cannot ask.
    """
    doors = [(node, where) for node, addresses in lost.items() for where in addresses]
    with ThreadPoolExecutor(len(doors) + len(lost)) as pool:
        accepted = pool.map(lambda door: _accepts(*door), doors)
        registered = pool.map(lambda node: _is_registered(node, epmd_port), lost)
        return tuple(words for words in chain(accepted, registered) if words)


def _accepts(node: str, address: str) -> str:
    host, _, port = address.rpartition(":")
    connection = _open(host, int(port))
    if connection is None:
        return ""
    connection.close()
    return f"{node} answers at {address}"


def _is_registered(node: str, port: int) -> str:
    """PORT_PLEASE2_REQ: the answer is 119, then 0 for a name that is registered."""
    name, _, host = node.partition("@")
    connection = _open(host, port)
    if connection is None:
        return ""
    with connection:
        try:
            connection.sendall((len(name) + 1).to_bytes(2, "big") + b"z" + name.encode())
            answer = connection.recv(2, socket.MSG_WAITALL)
        except OSError:
            return f"{node}: the epmd of its host accepts connections but does not answer"
    return f"{node}: its broker runs or boots (epmd at {host}:{port})" if answer == b"\x77\x00" else ""


def _open(host: str, port: int) -> socket.socket | None:
    try:
        return connect(host.strip("[]"), port, ANSWER_SECONDS)
    except OSError as error:
        if error.errno in NOT_ASKED:
            raise BrokerUnavailable(f"this machine cannot ask {host}:{port}: {error}") from error
        return None
