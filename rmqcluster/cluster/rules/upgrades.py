"""Rules that keep a broker from starting if its RabbitMQ version does not suit its disk or the running members.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import Advice
from rmqcluster.cluster.core import evidence, versions
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.boot_with_data import join_may_have_succeeded
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import blank_under_known_name, data_lost
from rmqcluster.cluster.rules.shared import broker_down, holding, target_known, was_a_member


def _refusal(o: Observation) -> versions.Refusal | None:
    """Return why this version of RabbitMQ may not start here, or None if it may.

    A member is compared with its own disk and with its running peers. Any other node is compared with those that it
    would join.
    """
    members = [peer for peer in evidence.others(o).values() if versions.is_running_member(peer)]
    if was_a_member(o):
        last_version = o.disk.marker.version if o.disk.marker is not None else None
        peers = [peer for peer in members if evidence.same_cluster(o, peer.node)]
        disk_refusal = versions.disk_refusal(o.broker.version, last_version, o.disk.flags)
        return disk_refusal or versions.peer_refusal(o.broker.version, peers, joins=False)
    target = evidence.join_target(o)  # This may be a founder, which does not count as a running member yet.
    return versions.peer_refusal(o.broker.version, [*members, *([target] if target else [])], joins=True)


def version_unsupported(o: Observation) -> bool:
    return _refusal(o) is not None


def awaits_replacement(o: Observation) -> bool:
    """Tell whether this node has lost its data, so that it has to be replaced before it can join."""
    return data_lost(o) or blank_under_known_name(o)


def boots_its_data(o: Observation) -> bool:
    """Tell whether this node would boot with the data on its disk, rather than start afresh."""
    return was_a_member(o) or join_may_have_succeeded(o)


def hold_version(o: Observation) -> Outcome:
    """Hold this node, and say why its version is not supported and what to do."""
    refusal = _refusal(o)
    assert refusal is not None, "guarded by version_unsupported"
    fact = f"UNSUPPORTED VERSION: {refusal.why}. Its broker was not started."
    return holding(fact, Advice(refusal.fix), HoldKind.VERSION)


# `section` adds `broker_down` to the conditions of each rule, so they apply only before a broker is started.
# The last text of a rule says why the rule exists:
# - 231: replacing a node begins with removing it from the cluster (forgetting it). That must not happen if its version
#   would keep it from joining again.
# - 315: the node is about to boot with its data.
# - 440: the node is about to join, and knows through which member (its target).
# fmt: off
RULES = section(broker_down,
    Rule(231, (awaits_replacement, version_unsupported), hold_version,
         "a member is not forgotten for a replacement that could not join"),
    Rule(315, (boots_its_data, version_unsupported), hold_version,
         "an unsupported upgrade or a downgrade can destroy the disk and the cluster"),
    Rule(440, (target_known, version_unsupported), hold_version,
         "a joiner of an unsupported version can destroy the cluster"),
)
