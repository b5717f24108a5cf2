"""Names the person who has typed a command, for the history. Nothing is permitted by that name."""

import getpass
import os
import socket

from rmqcluster.base.text import printable

OPERATOR_VARIABLE = "STACK_OPERATOR"  # carries the name to a command that is forwarded to a container or a host


def operator_name() -> str:
    """Return "USER@HOST" of the machine at which the command was typed."""
    if forwarded := os.environ.get(OPERATOR_VARIABLE):
        return printable(forwarded, 120)
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{socket.gethostname()}"
