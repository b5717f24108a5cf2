"""The structure of each JSON document that the routes return. `openapi.py` turns these *shapes* into JSON Schemas.

A shape is written with Python types. A dictionary such as `{"size": int}` is an object that has all of those fields,
and so is a dataclass. `[str]` and `tuple[str, ...]` are arrays, and `dict[str, int]` is an object with any keys.
"""

from dataclasses import dataclass

from rmqcluster.cluster.core.bus_peers import BusPeer
from rmqcluster.cluster.core.links import LinkFault
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.core.task_health import TaskState
from rmqcluster.cluster.core.workload.report import Client, Subject, Unchecked, WarningKind
from rmqcluster.cluster.status.model import BackupStatus, MemberStatus, OperationStatus, ProxyCount, Verdict
from rmqcluster.cluster.status.queue_problems import Problem


@dataclass(frozen=True, slots=True)
class _Step:
    """The shape of one step of a warning's remedy, which may have a command or a row of definitions to paste."""

    text: str
    command: str | None
    row: str | None


@dataclass(frozen=True, slots=True)
class _Warning:
    """The shape of a warning. It is a class because a dictionary could not be part of a union with None."""

    id: str
    kind: WarningKind
    subject: Subject
    since: float
    confirmed: bool
    ends_at: float | None
    text: str
    culprit: str
    clients: tuple[Client, ...]
    member: str | None
    queues: tuple[Subject, ...]
    remedy: tuple[_Step, ...]


STATUS = {
    "verdict": Verdict,
    "reasons": [str],
    "next": [str],
    "do": [str],
    "cluster_id": str | None,
    "size": int,
    "epoch": int | None,
    "master": str | None,
    "paused": str | None,
    "members": [{name: kind for name, kind in MemberStatus.__annotations__.items() if name != "drained"}],
    "redis": {
        "reachable": bool | None,
        "last_contact_seconds": float | None,
        "warnings": [str],
        "trouble": str,
        "fix": str,
    },
    "operation": OperationStatus | None,
    "change": str | None,
    "lacking": str,
    "single_copies": SingleCopies | None,
    "warnings": tuple[_Warning, ...] | None,
    "warnings_omitted": int,
    "unchecked": [Unchecked],
    "proxies": ProxyCount | None,
    "tasks": TaskState | None,
    "changed_by_hand": dict[str, tuple[str, ...]] | None,
    "link_faults": [{**LinkFault.__annotations__, "text": str}],
    "set_aside": str | None,
    "clients": {"served_by": [str], "unconfirmed_logins": [str], "unconfirmed_links": [str]},
    "progress": [{**WorkProgress.__annotations__, "text": str}],
    "backups": BackupStatus | None,
    "risks": [{"kind": RiskKind, "text": str}],
    "notifies": bool | None,
    "unfinished_rollout": str | None,
    "closed": str | None,
}
DISK = {"cluster_id": str | None, "generation": int | None, "generations": dict[str, int]}
CONFIG = dict[str, str | None]
QUEUE = {"vhost": str, "name": str, "type": str, "problem": str}
QUEUES = {
    "queues": int,
    "statistics_hang": bool,
    "members": dict[str, dict[str, int]],
    **{kind.value: [QUEUE] for kind in Problem},
}
PEERS = [BusPeer]
TASKS = {"tasks": dict[str, int] | None, "workers": dict[str, int] | None}
UPTIMES = dict[str, int]
# The answer to a request for an operation, such as `/drain`.
REQUESTED = {
    "operation": str | None,
    "kind": OperationKind,
    "subject": str,
    "target": str | None,
    "by": str,
    "outcome": str,
    "text": str,
    "follows": [str],
}
PAUSED = {"paused": str, "until": float, "seconds": float}
RESUMED = {"resumed": bool, "was": str | None}
