"""Tells whether a cluster that rmqcluster did not found is still waiting to be adopted. Pure.

Such a cluster is only watched until the operator gives *consent* with `rmqcluster adopt`. A member is *converted* once
its broker runs under a supervisor.

Each disk records that consent is pending. The lease holder records the consent on its own disk, and the others follow
its announcement. So neither a restart nor an emptied Redis changes the answer.
"""

from collections.abc import Iterable
from dataclasses import replace

from rmqcluster.cluster.core.model import Announcement, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport

NOT_ADOPTED = "the cluster is not adopted yet; until `rmqcluster adopt`, use RabbitMQ's own tools for this"
# The operations that are allowed before consent. Apart from `adopt` itself, they change no account, replica or
# membership, or are the last resort after the loss of a majority.
BEFORE_CONSENT = frozenset(
    OperationKind(kind) for kind in ("stop", "drain", "revive", "failover", "recover", "accept", "adopt")
)


def has_consent(said: Announcement) -> bool:
    """Tell whether the announcement is from a member of a cluster that rmqcluster has founded or adopted.

    An announcement that was rebuilt from a supervisor's `/status` has neither operations nor a stamp, and cannot tell.
    """
    can_tell = OperationKind.ADOPT.value in said.operations or bool(said.stamp)
    return said.disk is DiskKind.DATA and can_tell and not said.adopting


def is_pending(announcements: Iterable[Announcement]) -> bool:
    """Tell from announcements alone whether the cluster still waits for consent.

    This is for callers that have no disk of the cluster to ask, such as commands. A node that announces that it is
    waiting does not count if a member of its cluster has consent, or, if it has no cluster id yet, any member.
    """
    members = list(announcements)
    adopted_ids = {member.cluster_id for member in members if has_consent(member)}
    return any(
        member.adopting and not (member.cluster_id in adopted_ids if member.cluster_id else adopted_ids)
        for member in members
    )


def consent_heard(o: Observation) -> bool:
    """Tell whether another member of this node's cluster announces that it has consent."""
    announced = o.store.announcements.values() if o.store is not None else ()
    return any(peer.node != o.me and peer.cluster_id == o.disk.cluster_id and has_consent(peer) for peer in announced)


def unconverted(o: Observation) -> frozenset[str]:
    """Return the members whose brokers run without a supervisor that announces itself, while consent is pending."""
    if not o.disk.adopting or o.view is None or o.store is None:
        return frozenset()
    return o.view.running - o.store.announcements.keys() - {o.me}


def as_found(report: QueueReport) -> QueueReport:
    """Return the report so that it calls for no new replica and no provisioning, for use before consent.

    Each queue's target becomes the number of replicas that it has. Missing queues, `leftovers` and drift are dropped.
    """
    queues = tuple(replace(queue, declared_target=len(queue.members)) for queue in report.queues)
    return replace(report, queues=queues, absent=(), leftovers=(), drift=(), needs_provisioning=False)
