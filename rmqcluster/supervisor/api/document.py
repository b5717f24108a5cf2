"""Turns a supervisor's latest snapshot into a `Status`, the same record that the `status` command shows.

The `/status` document, the status page, the metrics and the notifications are all built from it.
"""

from dataclasses import replace

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.model import Observation, Policy
from rmqcluster.cluster.core.records import Past, Snapshot
from rmqcluster.cluster.status.demo_advice import with_start_commands
from rmqcluster.cluster.status.model import Sources, Status
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.supervisor.api.operator_shell import shell_of

# This key marks the `/status` of `rmqcluster monitor`, so that commands do not take it for a member's own report.
FROM_MONITOR = "from_monitor"
BELIEVED_SECONDS_MIN = 10.0  # this long at least, because a busy machine may delay the supervisor's loop


def status_of(snapshot: Snapshot, now: float, settings: Settings, *, names_clients: bool = False) -> Status:
    """Return the cluster's status as this supervisor's snapshot shows it. `now` is in monotonic seconds.

    The accounts and addresses of RabbitMQ's clients are left out, unless `names_clients` is set.
    """
    observation = snapshot.observation
    store = observation.store
    announcement = snapshot.said
    peer_views = observation.peer_views
    link_reports = limping.heard(observation)
    # If this process or its loop has stalled, what it knew about the brokers may be outdated, so leave that out.
    if store is not None and now - store.at > believed_seconds(observation.policy):
        store = replace(store, announcements={})
    if now - snapshot.tick_at > believed_seconds(observation.policy):
        announcement = announcement.without_view()
        peer_views = {}
        link_reports = {}
    peers = observation.disk.marker.peers if observation.disk.marker else ()
    lost_seconds = {node: max(0.0, now - since) for node, since in observation.missed_since.items()}
    workload = snapshot.workload and snapshot.workload.aged(now - snapshot.tick_at)
    sources = Sources(
        policy=observation.policy,
        store=store,
        store_age_seconds=max(0.0, now - store.at) if store else 0.0,
        store_address=settings.redis.address,
        store_trouble=observation.store_trouble,
        store_fix=observation.store_fix,
        store_unreachable=observation.store_unreachable,
        store_lost_seconds=None if store else max(0.0, now - observation.store_since),
        last_contact_seconds=_last_contact(observation, now),
        views=peer_views,
        reports={observation.me: announcement},
        link_reports=link_reports,
        management=dict(peers),
        past=snapshot.past if store else Past(lost_seconds=lost_seconds),
        cluster_id=observation.seen_cluster_id,
        tasks=snapshot.tasks,
        operator_shell=shell_of(settings),
        is_plain_container=settings.setup.is_plain,
        workload=workload if names_clients or workload is None else workload.anonymous(),
    )
    is_current = store is observation.store  # otherwise every member looks silent
    is_demo = sources.operator_shell.hosting is Hosting.DEMO
    return summarise(with_start_commands(sources) if is_demo and is_current else sources)


def believed_seconds(policy: Policy) -> float:
    """Return the age up to which a snapshot, or a reading of Redis, counts as evidence of the brokers' state."""
    return max(BELIEVED_SECONDS_MIN, policy.ttl_seconds + policy.heartbeat_seconds)


def _last_contact(observation: Observation, now: float) -> float | None:
    """Return for how many seconds Redis has been unreadable, or None if it is readable now or never was."""
    if observation.store is not None or observation.store_since <= observation.started_at:
        return None
    return max(0.0, now - observation.store_since)
