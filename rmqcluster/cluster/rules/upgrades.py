"""Before a broker starts: its version has to suit its disk and the members that run."""

from rmqcluster.base.commands import Advice, commands_in
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import versions as v
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.boot_with_data import join_may_have_succeeded
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import blank_under_known_name, data_lost
from rmqcluster.cluster.rules.shared import broker_down, holding, target_known, was_a_member


def _refusal(o: Observation) -> v.Refusal | None:
    members = [said for said in e.others(o).values() if v.is_running_member(said)]
    if was_a_member(o):
        last_version = o.disk.marker.version if o.disk.marker is not None else None
        peers = [said for said in members if e.same_cluster(o, said.node)]
        own = v.disk_refusal(o.broker.version, last_version, o.disk.flags)
        return own or v.peer_refusal(o.broker.version, peers, joins=False)
    target = e.join_target(o)  # a founder is no member yet
    return v.peer_refusal(o.broker.version, [*members, *([target] if target else [])], joins=True)


def version_unsupported(o: Observation) -> bool:
    return _refusal(o) is not None


def awaits_replacement(o: Observation) -> bool:
    return data_lost(o) or blank_under_known_name(o)


def boots_its_data(o: Observation) -> bool:
    return was_a_member(o) or join_may_have_succeeded(o)


def hold_version(o: Observation) -> Outcome:
    refusal = _refusal(o)
    assert refusal is not None, "guarded by version_unsupported"
    do = Advice.restored(refusal.fix, commands_in(refusal.fix))
    return holding(f"UNSUPPORTED VERSION: {refusal.why}. Its broker was not started.", do, HoldKind.VERSION)


# fmt: off
RULES = section(broker_down,
    Rule(231, (awaits_replacement, version_unsupported), hold_version,
         "a member is not forgotten for a replacement that could not join"),
    Rule(315, (boots_its_data, version_unsupported), hold_version,
         "an unsupported upgrade or a downgrade can destroy the disk and the cluster"),
    Rule(440, (target_known, version_unsupported), hold_version,
         "a joiner of an unsupported version can destroy the cluster"),
)
