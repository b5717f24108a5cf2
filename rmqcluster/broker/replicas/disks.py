"""Measures the free disk space of every running member, and the size of each replica's files and log.

RabbitMQ's own figure for the free space is up to ten seconds old, in which a copy may have taken gigabytes. So `df` is
preferred. It runs after the files were counted, so that data which arrives in between counts twice rather than not at
all.
"""

import re
from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.facts import MemberDisk
from rmqcluster.errors import CommandFailed

_MEMBER_MS = 15_000
DEADLINE_SECONDS = 25.0  # the wait for a member that hangs, plus the time of the tool that evaluates the expression
_AVAILABLE_KIB = re.compile(r"\s(\d+)\s+\d+%\s")  # in the output of `df`, the column before the percentage

_DISKS = Modules("rmqcluster_code", "rmqcluster_disks")
EXPRESSION = _DISKS.call("answers", "[node() | nodes()]", "rmqcluster_disks", "measure", "[]", _MEMBER_MS)


def parse(answer: object, node: str) -> dict[str, MemberDisk]:
    """Parse the answer of the broker `node` to `EXPRESSION`: the disks whose free space is known, by member.

    Raises CommandFailed if the answer has another shape.
    """
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        return {member: disk for member, measurement in answer.items() if (disk := _disk(measurement)) is not None}
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported the disks in an unknown form: {error}") from error


def _disk(measurement: Mapping[str, Any]) -> MemberDisk | None:
    """Return one member's disk, with the space that is left above its alarm's limit, or None if that is unknown."""
    available = _AVAILABLE_KIB.search(measurement["df"])
    free = int(available[1]) * 1024 + measurement.get("replay_bytes", 0) if available else measurement["free"]
    if free is None or measurement["limit"] is None:
        return None
    replicas = {(vhost, name): int(size) for vhost, name, size in measurement["replicas"]}
    logs = {(vhost, name): (int(before), int(last)) for vhost, name, before, last in measurement.get("logs", ())}
    return MemberDisk(free - measurement["limit"], measurement["machine"].strip(), replicas, logs)
