"""Rules for a frozen broker, whose process exists but answers nobody.

It is restarted once a majority has served without it for a while, unless `_blocker` gives a reason against that. Its
silence alone is not enough, because on an overloaded host or in a minority a restart would only make things worse.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import KillBroker
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import FROZEN
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, settled
from rmqcluster.cluster.rules.shared import broker_ready, has_member_data

SYMPTOM = "its broker does not answer, and a majority serves without it"


def broker_frozen(o: Observation) -> bool:
    """Tell whether the broker does not answer, a majority runs without it, and no peer can still be seeing it."""
    if not (o.probe_failed and o.view is None and broker_ready(o) and has_member_data(o)):
        return False
    members = o.disk.marker.members if o.disk.marker is not None else ()
    views = {
        node: view
        for node, view in evidence.peer_views(o).items()
        if node in members and evidence.same_cluster(o, node)
    }
    if evidence.unheard_by(o, views) or any(o.me in view.running for view in views.values()):
        return False
    return sum(view.sees_majority() for view in views.values()) >= evidence.majority_of(len(members))


def frozen_too_long(o: Observation) -> bool:
    """Tell whether the broker has been frozen for long enough to be restarted."""
    return o.frozen_since is not None and o.waited(o.frozen_since, _patience_seconds(o))


def restart_allowed(o: Observation) -> bool:
    """Tell whether the settings and the state of the cluster allow restarting a frozen broker."""
    return not _blocker(o)


def seconds_until_restart(o: Observation) -> float | None:
    """Return the time until the frozen broker is restarted, or None if no restart is coming."""
    if not (broker_frozen(o) and restart_allowed(o)):
        return None
    since = o.now if o.frozen_since is None else o.frozen_since
    return max(0.0, _patience_seconds(o) - (o.now - since))


def restart_frozen(o: Observation) -> Outcome:
    """Kill the broker. Other rules then boot it again with its data."""
    text = f"{SYMPTOM}: it is killed and boots again with its data"
    return Outcome((KillBroker(text),), text, FROZEN)


def report_frozen(o: Observation) -> Outcome:
    """Report that the broker is frozen, and when it will be restarted or why it will not."""
    outlook = _blocker(o) or f"it is restarted when that has lasted {_patience_seconds(o):g} s"
    return Outcome(text=f"{SYMPTOM}: {outlook}", state=FROZEN)


def _patience_seconds(o: Observation) -> float:
    """Return how long a broker may be frozen before it is restarted.

    This is at least the grace period. Peers stop listing a silent broker as running after 10 s, which may be long
    before they drop its connection.
    """
    return max(o.policy.frozen_seconds, o.policy.grace_seconds)


def _blocker(o: Observation) -> str:
    """Return why a frozen broker may not be restarted, or "" if it may."""
    if not o.policy.frozen_seconds:
        return "it is not restarted, because RMQCLUSTER_FROZEN_SECONDS is 0"
    if o.store is None:  # Without Redis, we cannot know whether the operator has paused the cluster.
        return "it is not restarted while Redis is unreachable"
    return "" if o.store.paused is None else "it is not restarted while automatic actions are paused"


# fmt: off
RULES = settled(*section(broker_ready,
    Rule(647, (broker_frozen, frozen_too_long, restart_allowed), restart_frozen,
         "it serves nobody, and its disk keeps what it confirmed"),
    Rule(648, (broker_frozen,), report_frozen, "a broker that only stalls comes back by itself"),
))
