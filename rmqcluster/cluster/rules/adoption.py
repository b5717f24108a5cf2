"""While the adoption of a cluster is pending: its queues are inspected, and nothing else is done to it."""

from rmqcluster.base.commands import ADOPT, Advice
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import EndOperation, WriteMarker
from rmqcluster.cluster.core.adoption import BEFORE_CONSENT, NOT_ADOPTED, is_pending, unconverted
from rmqcluster.cluster.core.model import DiskKind, Observation, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.proven import maintenance_requested
from rmqcluster.cluster.rules.shared import (
    broker_down,
    broker_ready,
    holding,
    inspect_queues,
    joiner_inspection_due,
    lease_is_mine,
    store,
    under_way,
)


def adopting(o: Observation) -> bool:
    return o.disk.adopting


def without_data(o: Observation) -> bool:
    return o.disk.kind in (DiskKind.BLANK, DiskKind.AMNESIC)


def members_await_consent(o: Observation) -> bool:
    return is_pending(said for said in e.others(o).values() if said.mutual)


def operation_needs_consent(o: Observation) -> bool:
    found = e.operation(o)
    return found is not None and found.kind not in BEFORE_CONSENT


def adoption_requested(o: Observation) -> bool:
    found = e.operation(o)
    return found is not None and found.kind is OperationKind.ADOPT


def members_unconverted(o: Observation) -> bool:
    return bool(unconverted(o))


def all_converted(o: Observation) -> bool:
    return o.view is not None and o.view.members <= store(o).announcements.keys() | {o.me}


def hold_until_adopted(o: Observation) -> Outcome:
    return holding(
        f"NO DATA of {o.me} on this volume, and no node joins a cluster that is not adopted yet. Nothing was done.",
        steps(
            "mount its volume (RABBITMQ_MNESIA_BASE)",
            f"if its disk is lost, run on another member: rabbitmqctl forget_cluster_node {o.me}",
            Advice("after that, or if it is a new node, adopt the cluster: ", ADOPT),
        ),
        HoldKind.NOT_ADOPTED,
    )


def refuse_before_consent(o: Observation) -> Outcome:
    return Outcome((EndOperation(under_way(o), "refused", NOT_ADOPTED),), NOT_ADOPTED, "member")


def record_consent(o: Observation) -> Outcome:
    assert o.disk.marker is not None, "a registered member has a marker"
    text = f"adopted, as {under_way(o).by} agreed: accounts, topology and replicas follow the configuration from now on"
    agreed = WriteMarker(o.disk.marker.cluster_id, Stage.MEMBER, o.disk.marker.epoch)
    return Outcome((agreed, EndOperation(under_way(o), "done", text)), text)


def refuse_adoption(o: Observation) -> Outcome:
    text = "not all members run under rmqcluster: convert or start the others first"
    return Outcome((EndOperation(under_way(o), "refused", text),), text)


def wait_for_conversion(o: Observation) -> Outcome:
    return Outcome(text=f"adoption is pending; not converted yet: {', '.join(sorted(unconverted(o)))}", state="waiting")


def wait_for_consent(o: Observation) -> Outcome:
    return Outcome(text=f"adoption is pending: nothing is changed before `{ADOPT}`", state="waiting")


# fmt: off
MEMBER_RULES = (
    Rule(234, (broker_down, without_data, members_await_consent), hold_until_adopted,
         "a join forgets a member or adds replicas, which needs the operator's consent"),
    Rule(626, (broker_ready, adopting, maintenance_requested, operation_needs_consent), refuse_before_consent,
         "members, replicas and accounts stay as they are until the operator agrees"),
)
MONITOR_RULES = section(lease_is_mine,
    Rule(738, (adopting, operation_needs_consent), refuse_before_consent,
         "members, replicas and accounts stay as they are until the operator agrees"),
    Rule(756, (adoption_requested, all_converted), record_consent, "the operator agreed; the disks remember it"),
    Rule(757, (adoption_requested,), refuse_adoption, "a member without a supervisor would be taken for lost"),
    *section(adopting,
        Rule(812, (joiner_inspection_due,), inspect_queues, "the next member is converted when all have caught up"),
        Rule(815, (members_unconverted,), wait_for_conversion,
             "their scripts may still keep the members and the master in Redis"),
        Rule(855, (), wait_for_consent, "a cluster that rmqcluster did not found is only watched"),
    ),
)
