"""Rules for a cluster that rmqcluster did not found, until the operator consents with `rmqcluster adopt`.

While the adoption is pending, the cluster's queues are inspected, but its members, replicas and accounts stay as they
are. Only the operations in `BEFORE_CONSENT` are allowed, among them `recover` as a last resort. A member is *converted*
once it runs under a supervisor.

Each row of `MEMBER_RULES` and `MONITOR_RULES` has a number, conditions that must all hold, an outcome and a reason.
`tables.py` merges the rows of all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import ADOPT, Advice, rabbitmqctl
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import EndOperation, WriteMarker
from rmqcluster.cluster.core.adoption import BEFORE_CONSENT, NOT_ADOPTED, is_pending, unconverted
from rmqcluster.cluster.core.model import DiskKind, Observation, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, yielding
from rmqcluster.cluster.rules.proven import maintenance_requested
from rmqcluster.cluster.rules.shared import (
    ON_AN_OPERATION,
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
    """Tell whether this disk belongs to a cluster whose adoption is still pending."""
    return o.disk.adopting


def without_data(o: Observation) -> bool:
    """Tell whether this disk is blank, or has lost the data of the member that it belonged to."""
    return o.disk.kind in (DiskKind.BLANK, DiskKind.AMNESIC)


def members_await_consent(o: Observation) -> bool:
    """Tell whether the confirmed members announce that their cluster's adoption is pending."""
    return is_pending(peer for peer in evidence.others(o).values() if peer.mutual)


def operation_needs_consent(o: Observation) -> bool:
    """Tell whether the current operation is of a kind that is allowed only after the adoption."""
    operation = evidence.operation(o)
    return operation is not None and operation.kind not in BEFORE_CONSENT


def adoption_requested(o: Observation) -> bool:
    operation = evidence.operation(o)
    return operation is not None and operation.kind is OperationKind.ADOPT


def members_unconverted(o: Observation) -> bool:
    """Tell whether the broker of any member runs without a supervisor."""
    return bool(unconverted(o))


def all_converted(o: Observation) -> bool:
    """Tell whether every member that this broker lists has a supervisor that announces itself."""
    return o.view is not None and o.view.members <= store(o).announcements.keys() | {o.me}


def hold_until_adopted(o: Observation) -> Outcome:
    """Hold a node without data, because it may not join before the cluster is adopted."""
    peer = min((node for node, announced in evidence.others(o).items() if announced.mutual), default="NODE")
    return holding(
        f"NO DATA of {o.me} on this volume, and no node joins a cluster that is not adopted yet. Nothing was done.",
        steps(
            "mount its volume (RABBITMQ_MNESIA_BASE)",
            Advice(
                "if its disk is lost, have another member forget it: ", rabbitmqctl(peer, f"forget_cluster_node {o.me}")
            ),
            Advice("after that, or if it is a new node, adopt the cluster: ", ADOPT),
        ),
        HoldKind.NOT_ADOPTED,
    )


def refuse_before_consent(o: Observation) -> Outcome:
    """Refuse the current operation, because the cluster is not adopted yet."""
    return Outcome((EndOperation(under_way(o), "refused", NOT_ADOPTED),), NOT_ADOPTED, "member")


def record_consent(o: Observation) -> Outcome:
    """Write the marker again without its `adopting` flag, and end the operation.

    The other members then clear their flags too.
    """
    assert o.disk.marker is not None, "a registered member has a marker"
    text = f"adopted, as {under_way(o).by} agreed: accounts, topology and replicas follow the configuration from now on"
    write_marker = WriteMarker(o.disk.marker.cluster_id, Stage.MEMBER, o.disk.marker.epoch)
    return Outcome((write_marker, EndOperation(under_way(o), "done", text)), text)


def refuse_adoption(o: Observation) -> Outcome:
    """Refuse the adoption, because some members have no supervisor."""
    text = "not all members run under rmqcluster: convert or start the others first"
    return Outcome((EndOperation(under_way(o), "refused", text),), text)


def wait_for_conversion(o: Observation) -> Outcome:
    return Outcome(text=f"adoption is pending; not converted yet: {', '.join(sorted(unconverted(o)))}", state="waiting")


def wait_for_consent(o: Observation) -> Outcome:
    return Outcome(text=f"adoption is pending: nothing is changed before `{ADOPT}`", state="waiting")


# `maintenance_requested` means a drain, revive or retirement of this member. `joiner_inspection_due` means that the
# last queue inspection is out of date, whether or not a node is joining.
# fmt: off
MEMBER_RULES = (
    Rule(234, (broker_down, without_data, members_await_consent), hold_until_adopted,
         "a join forgets a member or adds replicas, which needs the operator's consent"),
    Rule(626, (broker_ready, adopting, maintenance_requested, operation_needs_consent), refuse_before_consent,
         "members, replicas and accounts stay as they are until the operator agrees"),
)
MONITOR_RULES = section(lease_is_mine,
    *yielding(
        Rule(738, (adopting, operation_needs_consent), refuse_before_consent,
             "members, replicas and accounts stay as they are until the operator agrees"),
        Rule(756, (adoption_requested, all_converted), record_consent, "the operator agreed; the disks remember it"),
        Rule(757, (adoption_requested,), refuse_adoption, "a member without a supervisor would be taken for lost"),
        but_not_to=ON_AN_OPERATION,
    ),
    *section(adopting,
        Rule(812, (joiner_inspection_due,), inspect_queues, "the next member is converted when all have caught up"),
        Rule(815, (members_unconverted,), wait_for_conversion,
             "the operator's old scripts may still write the members and the master to Redis"),
        Rule(855, (), wait_for_consent, "a cluster that rmqcluster did not found is only watched"),
    ),
)
