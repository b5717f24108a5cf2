"""Checks whether members that are believed to be lost still answer, before `recover` continues without them.

They are contacted directly, without Redis or the local broker. At a member's own addresses, an accepted connection
counts as an answer whatever follows, even if the supervisor behind it hangs. The epmd on its host, which lists a broker
from the first moment of its boot, counts if it lists the node, or if it accepts the connection and then hangs or resets
it.

A connection that is refused or times out is no answer, nor is an unreachable host or a name that does not resolve. Only
the errors in `NOT_ASKED` are raised instead.
"""

import errno
import socket
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

from rmqcluster.base.timed_http import connect
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 2.0
# With these errors, this machine could not even try to connect: it lacks descriptors or memory, or may not
# connect. They say nothing about the member, so they must not pass for its silence.
NOT_ASKED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EACCES, errno.EPERM}


def signs_of_life(lost: Mapping[str, tuple[str, ...]], epmd_port: int) -> tuple[str, ...]:
    """Return a sentence for each answer from the `lost` members, which map a node name to "host:port" addresses.

    All are asked in parallel, so this takes a few seconds at most. Raises BrokerUnavailable if this machine cannot open
    connections.
    """
    endpoints = [(node, address) for node, addresses in lost.items() for address in addresses]
    with ThreadPoolExecutor(len(endpoints) + len(lost)) as pool:
        accepted = pool.map(lambda endpoint: _accepts(*endpoint), endpoints)
        registered = pool.map(lambda node: _ask_epmd(node, epmd_port), lost)
        return tuple(sign for sign in chain(accepted, registered) if sign)


def _accepts(node: str, address: str) -> str:
    """Return a sentence if `address` accepts a connection, and "" otherwise."""
    host, _, port = address.rpartition(":")
    connection = _open(host, int(port))
    if connection is None:
        return ""
    connection.close()
    return f"{node} answers at {address}"


def _ask_epmd(node: str, port: int) -> str:
    """Return a sentence if the epmd on the node's host lists the node, or accepts and then hangs or resets. Else ""."""
    try:
        is_listed = distribution_port(node, port) is not None
    except OSError:
        return f"{node}: the epmd of its host accepts connections but does not answer"
    return f"{node}: its broker runs or boots (epmd at {node.partition('@')[2]}:{port})" if is_listed else ""


def distribution_port(node: str, epmd_port: int) -> int | None:
    """Return the port on which a node accepts other nodes, or None unless the epmd on its host lists it.

    The request is epmd's PORT_PLEASE2_REQ. If the name is registered, the reply begins with 119, 0 and the port. Raises
    OSError if epmd accepts the connection and then hangs or resets it.
    """
    name, _, host = node.partition("@")
    connection = _open(host, epmd_port)
    if connection is None:
        return None
    with connection:
        connection.sendall((len(name) + 1).to_bytes(2, "big") + b"z" + name.encode())
        answer = connection.recv(4, socket.MSG_WAITALL)
    return int.from_bytes(answer[2:], "big") if answer.startswith(b"\x77\x00") else None


def _open(host: str, port: int) -> socket.socket | None:
    """Connect, or return None if nothing answers. Raises BrokerUnavailable if the fault is this machine's."""
    try:
        return connect(host.strip("[]"), port, ANSWER_SECONDS)
    except OSError as error:
        if error.errno in NOT_ASKED:
            raise BrokerUnavailable(f"this machine cannot ask {host}:{port}: {error}") from error
        return None
