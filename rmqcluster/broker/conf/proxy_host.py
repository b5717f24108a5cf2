"""Adapts HAProxy's configuration to where it will run, judging by the member's machine on which it is printed."""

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
    """Ask the resolver's file, since a container on its host's network has no name server of Docker."""
    try:
        lines = RESOLV_CONF.read_text("utf-8", "replace").splitlines()
    except OSError:
        return False
    return ["nameserver", DOCKER_NAME_SERVER] in (line.split()[:2] for line in lines)


def _account() -> ProxyAccount:
    """Choose the package's user only if it exists: HAProxy does not start with an unknown one."""
    try:
        pwd.getpwnam(PACKAGE_USER)
    except KeyError:
        return NOBODY_ACCOUNT
    return PACKAGE_ACCOUNT
