"""A broker whose process exists but answers nobody: it is restarted once a majority serves without it.

Silence alone is not enough. On an overloaded host or in a minority, a restart would only make things worse.
"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import KillBroker
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import FROZEN
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import broker_ready, has_member_data

SYMPTOM = "its broker does not answer, and a majority serves without it"


def broker_frozen(o: Observation) -> bool:
    """My broker fails my requests, a majority of the members runs without it, and no peer may still see it."""
    if not (o.probe_failed and o.view is None and broker_ready(o) and has_member_data(o)):
        return False
    members = o.disk.marker.members if o.disk.marker is not None else ()
    views = {n: view for n, view in e.peer_views(o).items() if n in members and e.same_cluster(o, n)}
    if e.unheard_by(o, views) or any(o.me in view.running for view in views.values()):
        return False
    return sum(view.sees_majority() for view in views.values()) >= e.majority_of(len(members))


def frozen_too_long(o: Observation) -> bool:
    return o.frozen_since is not None and o.waited(o.frozen_since, _patience_seconds(o))


def restart_allowed(o: Observation) -> bool:
    return not _blocker(o)


def seconds_until_restart(o: Observation) -> float | None:
    """None unless a restart is coming."""
    if not (broker_frozen(o) and restart_allowed(o)):
        return None
    since = o.now if o.frozen_since is None else o.frozen_since
    return max(0.0, _patience_seconds(o) - (o.now - since))


def restart_frozen(o: Observation) -> Outcome:
    text = f"{SYMPTOM}: it is killed and boots again with its data"
    return Outcome((KillBroker(text),), text, FROZEN)


def report_frozen(o: Observation) -> Outcome:
    then = _blocker(o) or f"it is restarted when that has lasted {_patience_seconds(o):g} s"
    return Outcome(text=f"{SYMPTOM}: {then}", state=FROZEN)


def _patience_seconds(o: Observation) -> float:
    """Peers stop listing a silent broker as running after 10 s, which may be long before they drop it."""
    return max(o.policy.frozen_seconds, o.policy.grace_seconds)


def _blocker(o: Observation) -> str:
    if not o.policy.frozen_seconds:
        return "it is not restarted, because RMQCLUSTER_FROZEN_SECONDS is 0"
    if o.store is None:  # whether the operator has paused the cluster is unknown
        return "it is not restarted while Redis is unreachable"
    return "" if o.store.paused is None else "it is not restarted while automatic actions are paused"


# fmt: off
RULES = section(broker_ready,
    Rule(647, (broker_frozen, frozen_too_long, restart_allowed), restart_frozen,
         "it serves nobody, and its disk keeps what it confirmed"),
    Rule(648, (broker_frozen,), report_frozen, "a broker that only stalls comes back by itself"),
)
