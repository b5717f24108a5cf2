"""A broker that is connected to its peers again, and whose Mnesia is still partitioned from theirs.

Peers give up a broker that hangs for longer than `net_ticktime`. When it continues, the connections are back within
milliseconds: `pause_minority` sees a majority and does nothing, and Mnesia stays partitioned until one side boots
again (measured on 3.10.8). Khepri has no such state.

After a split into three, both smaller sides restart together, although they are a majority. A broker that boots
beside two sides joins them without making either reload its tables, and takes each of its own from either side.
The members then see each other, and their metadata differs for good (measured on Mnesia alone, with three nodes).
"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import LoadTables, StopBroker
from rmqcluster.cluster.core.mnesia import PARTITIONED
from rmqcluster.cluster.core.model import Observation, View
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import broker_ready, found_for, membership_confirmed, tables_checked_lately

RECONNECTED_SECONDS = 10.0  # brokers that connect again see each other well before


def side_looks_smaller(o: Observation) -> bool:
    """My broker and a running peer do not see each other, and the peer's side is larger, or the first by name."""
    if o.view is None:
        return False
    views, missed = e.peer_views(o), o.view.members - o.view.running
    other_sides = [views[n] for n in missed & views.keys() if n in views[n].running and o.me not in views[n].running]
    return any(_rank(theirs) < _rank(o.view) for theirs in other_sides)


def on_smaller_side(o: Observation) -> bool:
    """My side has looked the smaller one for the grace period, and longer than a reconnection or a report lasts.

    The views that are compared differ in age. While a member comes or goes, each side can look smaller to itself.
    """
    if o.smaller_side_since is None or not side_looks_smaller(o):
        return False
    seconds = max(RECONNECTED_SECONDS, o.policy.ttl_seconds + o.policy.heartbeat_seconds, o.policy.grace_seconds)
    return o.waited(o.smaller_side_since, seconds)


def mnesia_partitioned(o: Observation) -> bool:
    return found_for(o, PARTITIONED, 0.0)


def not_checked_lately(o: Observation) -> bool:
    return o.busy is None and not tables_checked_lately(o)


def restart_partitioned(o: Observation) -> Outcome:
    text = "the broker is connected to its peers, but its Mnesia is partitioned from theirs: it is restarted"
    return Outcome((StopBroker(text),), text, "member")


def check_mnesia(o: Observation) -> Outcome:
    return Outcome((LoadTables({}),), "running peers and this broker do not see each other", "member")


def _rank(side: View) -> tuple[int, list[str]]:
    return -len(side.running), sorted(side.running)


# fmt: off
RULES = section(broker_ready,
    Rule(634, (membership_confirmed, on_smaller_side, mnesia_partitioned), restart_partitioned,
         "Mnesia reunites only when one side boots again; the smaller side does"),
    Rule(636, (membership_confirmed, on_smaller_side, not_checked_lately), check_mnesia,
         "a network partition heals by itself, one that only Mnesia remembers does not"),
)
