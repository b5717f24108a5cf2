"""Measures, on every running member, the free disk space and the files of each replica.

RabbitMQ's own figure of free space is up to ten seconds old, in which a copy may have taken gigabytes, so `df` is asked
first. It is asked after the files are counted: what arrives in between then counts twice rather than not at all.
"""

import re
from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang import asking, called, function, json_answer
from rmqcluster.cluster.core.queues.facts import MemberDisk
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 25.0  # 15 s for a member that hangs, and the tool itself
_AVAILABLE_KIB = re.compile(r"\s(\d+)\s+\d+%\s")

EXPRESSION = json_answer(called(asking(function("replicas/measure_disk"), seconds=15), "[node() | nodes()]"))


def parse(answer: object, node: str) -> dict[str, MemberDisk]:
    """The disks whose room is known. Raises CommandFailed when the answer has another shape."""
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        return {member: disk for member, said in answer.items() if (disk := _disk(said)) is not None}
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported the disks in an unknown form: {error}") from error


def _disk(said: Mapping[str, Any]) -> MemberDisk | None:
    available = _AVAILABLE_KIB.search(said["df"])
    free = int(available[1]) * 1024 if available else said["free"]
    if free is None or said["limit"] is None:
        return None
    replicas = {(vhost, name): int(size) for vhost, name, size in said["replicas"]}
    return MemberDisk(free - said["limit"], said["machine"].strip(), replicas)
