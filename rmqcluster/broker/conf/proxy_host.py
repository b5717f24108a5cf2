"""Adapts HAProxy's configuration to where the proxy will run: in a container, or on a plain host.

`rmqcluster haproxy` prints that configuration on a member's machine, and assumes that the proxy's is of the same kind.
"""

import pwd
from dataclasses import replace
from pathlib import Path

from rmqcluster.broker.conf.haproxy import (
    DOCKER_NAME_SERVER,
    NOBODY_ACCOUNT,
    PACKAGE_ACCOUNT,
    PACKAGE_USER,
    ProxyAccount,
    ProxySetup,
)

RESOLV_CONF = Path("/etc/resolv.conf")


def adapted(setup: ProxySetup) -> ProxySetup:
    """Return the setup for a container if the members are on a Docker network, and otherwise for a plain host."""
    if _is_on_docker_network():
        return replace(setup, uses_docker_dns=True)
    return replace(setup, is_host_service=True, account=_account())


def _is_on_docker_network() -> bool:
    """Tell whether this machine uses Docker's name server.

    Being in a container would not be enough, because one that shares its host's network does not have that name server.
    """
    try:
        lines = RESOLV_CONF.read_text("utf-8", "replace").splitlines()
    except OSError:
        return False
    return ["nameserver", DOCKER_NAME_SERVER] in (line.split()[:2] for line in lines)


def _account() -> ProxyAccount:
    """Return the `haproxy` account if it exists here, and otherwise `nobody`. HAProxy refuses an unknown user."""
    try:
        pwd.getpwnam(PACKAGE_USER)
    except KeyError:
        return NOBODY_ACCOUNT
    return PACKAGE_ACCOUNT
