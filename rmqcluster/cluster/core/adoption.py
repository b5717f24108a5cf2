"""A cluster that rmqcluster did not found is only watched, until the operator agrees to its adoption. Pure.

Each disk remembers that consent is pending. The lease holder records the consent on its own disk, and the others
follow its announcement, so neither a restart nor an emptied Redis changes the answer.
"""

from collections.abc import Iterable
from dataclasses import replace

from rmqcluster.cluster.core.model import Announcement, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport

NOT_ADOPTED = "the cluster is not adopted yet; until `rmqcluster adopt`, use RabbitMQ's own tools for this"
# They change no account, replica or membership, or are the last resort after the loss of a majority.
BEFORE_CONSENT = frozenset(
    OperationKind(kind) for kind in ("stop", "drain", "revive", "failover", "recover", "accept", "adopt")
)


def has_consent(said: Announcement) -> bool:
    """Is it a member of a cluster that was founded or adopted? An earlier release can only tell by its stamp."""
    knows = OperationKind.ADOPT.value in said.operations or bool(said.stamp)
    return said.disk is DiskKind.DATA and knows and not said.adopting


def is_pending(announcements: Iterable[Announcement]) -> bool:
    """For those who have no disk of the cluster to ask."""
    said = list(announcements)
    agreed = {one.cluster_id for one in said if has_consent(one)}
    return any(one.adopting and not (one.cluster_id in agreed if one.cluster_id else agreed) for one in said)


def consent_heard(o: Observation) -> bool:
    announced = o.store.announcements.values() if o.store is not None else ()
    return any(one.node != o.me and one.cluster_id == o.disk.cluster_id and has_consent(one) for one in announced)


def unconverted(o: Observation) -> frozenset[str]:
    """Members whose broker runs without a supervisor that announces itself, while consent is pending."""
    if not o.disk.adopting or o.view is None or o.store is None:
        return frozenset()
    return o.view.running - o.store.announcements.keys() - {o.me}


def as_found(report: QueueReport) -> QueueReport:
    """Before consent no queue is missing, and each has as many replicas as it should."""
    queues = tuple(replace(one, declared_target=len(one.members)) for one in report.queues)
    return replace(report, queues=queues, absent=(), leftovers=(), drift=(), needs_provisioning=False)
