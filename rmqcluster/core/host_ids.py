"""RMQCLUSTER_HOST_ID. The stack gives `NAME:ID`: people know a host by its name, which may change or be reused."""

import re

_NAMED = re.compile(r"(?P<name>.+):(?P<id>[a-z0-9]{25})")  # the form of Swarm's node ids


def is_same_host(one: str, other: str) -> bool:
    """Disks that an earlier release wrote have the id alone."""
    return _part(one, "id") == _part(other, "id")


def host_name(host_id: str) -> str:
    return _part(host_id, "name")


def _part(host_id: str, part: str) -> str:
    return found[part] if (found := _NAMED.fullmatch(host_id)) else host_id
