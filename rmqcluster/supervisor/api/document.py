"""The state that one supervisor knows, as the same `Status` that the command line shows."""

from dataclasses import replace

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core.model import Observation, Policy
from rmqcluster.cluster.core.records import Past, Snapshot
from rmqcluster.cluster.status.model import Sources, Status
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.supervisor.api.operator_shell import shell_of

FROM_MONITOR = "from_monitor"  # marks the /status of `rmqcluster monitor`, which is not a member's own report
BELIEVED_SECONDS_MIN = 10.0  # a busy machine may delay the loop


def status_of(snapshot: Snapshot, now: float, settings: Settings, *, names_clients: bool = False) -> Status:
    """The cluster as this supervisor's newest observation shows it; `now` is monotonic seconds.

    Accounts and addresses of clients are left out unless it `names_clients`.
    """
    seen = snapshot.observation
    store, said, peer_views = seen.store, snapshot.said, seen.peer_views
    # After this process or its loop stood still, what it knew of the brokers may be long past.
    if store is not None and now - store.at > believed_seconds(seen.policy):
        store = replace(store, announcements={})
    if now - snapshot.tick_at > believed_seconds(seen.policy):
        said, peer_views = replace(said, view=None, mutual=None, answers=None), {}
    peers = seen.disk.marker.peers if seen.disk.marker else ()
    missed = {node: max(0.0, now - since) for node, since in seen.missed_since.items()}
    workload = snapshot.workload and snapshot.workload.aged(now - snapshot.tick_at)
    return summarise(
        Sources(
            policy=seen.policy,
            store=store,
            store_age_seconds=max(0.0, now - store.at) if store else 0.0,
            store_address=settings.redis.address,
            store_trouble=seen.store_trouble,
            store_fix=seen.store_fix,
            store_lost_seconds=None if store else max(0.0, now - seen.store_since),
            last_contact_seconds=_last_contact(seen, now),
            views=peer_views,
            reports={seen.me: said},
            management=dict(peers),
            past=snapshot.past if store else Past(lost_seconds=missed),
            cluster_id=seen.seen_cluster_id,
            tasks=snapshot.tasks,
            operator_shell=shell_of(settings),
            is_plain_container=settings.setup.is_plain,
            workload=workload if names_clients or workload is None else workload.anonymous(),
        )
    )


def believed_seconds(policy: Policy) -> float:
    """How long a reading says anything about the brokers."""
    return max(BELIEVED_SECONDS_MIN, policy.ttl_seconds + policy.heartbeat_seconds)


def _last_contact(seen: Observation, now: float) -> float | None:
    """Unknown if the store was never readable since the start."""
    if seen.store is not None or seen.store_since <= seen.started_at:
        return None
    return max(0.0, now - seen.store_since)
