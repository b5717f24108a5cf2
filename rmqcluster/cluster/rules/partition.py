"""Rules for a broker that is connected to its peers again, but that does not recover from a partition on Mnesia.

Peers give up a broker that hangs for longer than `net_ticktime`. When it continues, the connections are back within
milliseconds. `pause_minority` then sees a majority and does nothing, and Mnesia stays partitioned until one side boots
again (measured on 3.10.8). So these rules restart the smaller side. Khepri has no such state.

After a split into three, both smaller sides restart together, although they are a majority. A broker that boots beside
two sides would join them without making either reload its tables, and take each of its own tables from either side. The
members would then see each other, but their metadata would differ for good (measured on Mnesia alone, with three
nodes).

In a *partial* partition, two brokers lose each other while a third sees both. `pause_minority` then pauses the two
until all members are present. If one of them dies, or needs a serving majority to join again, only a restart ends the
other's pause.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import KillBroker, LoadTables, StopBroker
from rmqcluster.cluster.core.mnesia import AWAITS_ALL, PARTITIONED
from rmqcluster.cluster.core.model import Observation, View
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, settled
from rmqcluster.cluster.rules.shared import (
    broker_ready,
    broker_starting,
    found_for,
    membership_confirmed,
    tables_checked_lately,
)

RECONNECTED_SECONDS = 10.0  # brokers that reconnect normally see each other well within this time


def side_looks_smaller(o: Observation) -> bool:
    """Tell whether this broker and a running peer do not see each other, and the peer's side is the larger one.

    Of two sides of equal size, the first by node name counts as larger.
    """
    if o.view is None:
        return False
    views = evidence.peer_views(o)
    missed = o.view.members - o.view.running
    other_sides = [
        views[node] for node in missed & views.keys() if node in views[node].running and o.me not in views[node].running
    ]
    return any(_rank(side) < _rank(o.view) for side in other_sides)


def on_smaller_side(o: Observation) -> bool:
    """Tell whether this side has looked smaller for long enough to believe it.

    The views that are compared differ in age, so while a member comes or goes, each side can look smaller to itself.
    The wait is therefore the longest of the grace period, a reconnection, and the lifetime of an announcement.
    """
    if o.smaller_side_since is None or not side_looks_smaller(o):
        return False
    seconds = max(RECONNECTED_SECONDS, o.policy.ttl_seconds + o.policy.heartbeat_seconds, o.policy.grace_seconds)
    return o.waited(o.smaller_side_since, seconds)


def mnesia_partitioned(o: Observation) -> bool:
    """Tell whether the last check of this broker's Mnesia found it partitioned."""
    return found_for(o, PARTITIONED, 0.0)


def not_checked_lately(o: Observation) -> bool:
    """Tell whether another check of Mnesia is due, and no long action is running."""
    return o.busy is None and not tables_checked_lately(o)


def awaits_absent_members(o: Observation) -> bool:
    """Tell whether checks that span the grace period have all found the broker paused for members it does not need.

    The time counts up to the last check, since the broker resumes by itself as soon as those members return.
    """
    if o.tables_check is None or not found_for(o, AWAITS_ALL, 0.0):
        return False
    return o.tables_check.confirmed_seconds >= max(RECONNECTED_SECONDS, o.policy.grace_seconds)


def restart_paused(o: Observation) -> Outcome:
    """Kill the paused broker, whose application has already stopped. Other rules then boot it again with its data."""
    text = "the broker stays paused after a partial partition, although it reaches a majority: it is restarted"
    return Outcome((KillBroker(text),), text, "booting")


def restart_partitioned(o: Observation) -> Outcome:
    """Stop the broker cleanly. Other rules then boot it again with its data."""
    text = "the broker is connected to its peers, but its Mnesia is partitioned from theirs: it is restarted"
    return Outcome((StopBroker(text),), text, "member")


def check_mnesia(o: Observation) -> Outcome:
    """Check the state of this broker's Mnesia. With an empty mapping, `LoadTables` only checks and loads nothing."""
    return Outcome((LoadTables({}),), "running peers and this broker do not see each other", "member")


def _rank(side: View) -> tuple[int, list[str]]:
    """Return a sort key that puts the larger side first, and sides of equal size in the order of their names."""
    return -len(side.running), sorted(side.running)


# fmt: off
RULES = (
    Rule(601, (broker_starting, awaits_absent_members), restart_paused,
         "it would wait for all members, and the majority may need it"),
    *settled(*section(broker_ready,
        Rule(634, (membership_confirmed, on_smaller_side, mnesia_partitioned), restart_partitioned,
             "Mnesia reunites only when one side boots again; the smaller side does"),
        Rule(636, (membership_confirmed, on_smaller_side, not_checked_lately), check_mnesia,
             "a network partition heals by itself, one that only Mnesia remembers does not"),
    )),
)
