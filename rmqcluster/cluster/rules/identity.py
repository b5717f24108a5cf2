"""Rules that apply before any boot: who may use this node name, and whether this volume belongs to this cluster.

An *instance* is one run of a supervisor, and the *owner* of a node name is the instance that Redis records for it. A
volume is *foreign* if it belongs to another cluster, and *forgotten* if its own cluster no longer lists it.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import ArchiveData, ExitProcess
from rmqcluster.cluster.core.model import DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.core.retirement import retired
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    broker_down,
    foreign_or_forgotten,
    has_member_data,
    hold_outsider,
    holding,
    join_is_granted,
    name_taken,
    not_listed,
    owner_proven_dead,
    take_name,
    under_way,
)
from rmqcluster.errors import ExitCode


def owner_alive(o: Observation) -> bool:
    """Tell whether the instance that owns this node name has been seen to send two heartbeats."""
    return o.owner_moves >= 2


def volume_of_another_node(o: Observation) -> bool:
    """Tell whether this volume has data only under another node name."""
    return o.disk.kind is DiskKind.RENAMED


def may_rejoin(o: Observation) -> bool:
    """Tell whether the operator has asked this node to rejoin, and it has not acted on that yet."""
    operation = evidence.operation_on_me(o, OperationKind.REJOIN)
    return operation is not None and operation.id not in o.handled


def data_given_up(o: Observation) -> bool:
    """Tell whether the operator has given up this disk's data, with `rejoin` or `replace`, and it is not moved yet."""
    replacement = evidence.operation_on_me(o, OperationKind.REPLACE)
    return may_rejoin(o) or (replacement is not None and replacement.consent and replacement.id not in o.handled)


def no_longer_listed(o: Observation) -> bool:
    """Tell whether no member lists this node, or at least one confirmed member does not.

    A node that began to retire boots again only if the retirement failed halfway, so that all members still list it.
    """
    return not evidence.listed_by(o) or bool(evidence.unlisted_by(o))


def announcements_may_be_old(o: Observation) -> bool:
    """Tell whether this supervisor started, or its broker exited, too recently to rely on the announcements."""
    return not o.waited(max(o.started_at, o.broker.since), 2 * o.policy.ttl_seconds)


def hold_retired(o: Observation) -> Outcome:
    """Hold a node that has retired from its cluster, and keep its data."""
    return holding(
        f"FORGOTTEN: {o.me} has retired from its cluster. Its disk is kept, client ports stay closed.",
        steps(
            "stop it",
            Advice("or let it join as a new member (the old directory is kept): ", Command(f"rejoin {o.me}")),
        ),
        HoldKind.FORGOTTEN,
    )


def wait_for_listing(o: Observation) -> Outcome:
    """Wait for fresh announcements, which show whether the members still list this retiring node."""
    return Outcome(text="it began to retire: asking Redis whether the members still list it", state="waiting")


def archive_data(o: Observation) -> Outcome:
    """Archive the old data, so that this node can join as a new member."""
    text = "its old data is moved aside; then it joins as a new member"
    return Outcome((ArchiveData(under_way(o)),), text, "rejoining")


def refuse_duplicate(o: Observation) -> Outcome:
    """Exit, because another live instance uses this node name."""
    text = f"another live instance uses the name {o.me}; stop it, or give this one its own host name"
    return Outcome((ExitProcess(ExitCode.IDENTITY, text),), text, "refused")


def watch_owner(o: Observation) -> Outcome:
    """Wait to see whether the instance that owns this node name still sends heartbeats."""
    return Outcome(
        text=f"{o.me} was used by another instance; watching for two heartbeats whether it is alive", state="waiting"
    )


def hold_renamed(o: Observation) -> Outcome:
    """Hold a node whose volume belongs to another node name.

    If the members list this node's name, it has a volume of its own elsewhere. If not, it may join as a new member once
    the old name is given up.
    """
    owner = o.disk.others[0]
    if evidence.listed_by(o):
        alternatives = [f"or mount the volume of {o.me}"]
    else:
        alternatives = [
            Advice(f"or give {owner} up for good: ", Command(f"forget {owner}")),
            Advice("after that, let it join under its new name (a copy is kept): ", Command(f"rejoin {o.me}")),
        ]
    return holding(
        f"ANOTHER NAME: this volume belongs to {', '.join(o.disk.others)}, not to {o.me}. Nothing was done.",
        steps(f"start it as {owner} (set RABBITMQ_NODENAME, or use that host name)", *alternatives),
        HoldKind.RENAMED,
    )


# fmt: off
RULES = section(broker_down,
    Rule(210, (name_taken, owner_proven_dead), take_name, "the last owner of this name is dead"),
    Rule(220, (name_taken, owner_alive), refuse_duplicate, "one name, one live instance"),
    Rule(230, (name_taken,), watch_owner, "a restart within the TTL is not a twin"),
    Rule(268, (has_member_data, foreign_or_forgotten, not_listed, join_is_granted, data_given_up), archive_data,
         "the operator gave up the data; a copy is kept"),
    Rule(269, (has_member_data, retired, no_longer_listed), hold_retired,
         "the broker of a member that has left would boot as a cluster of its own"),
    Rule(270, (has_member_data, foreign_or_forgotten), hold_outsider,
         "two clusters must never mix, and only an operator may give up data"),
    Rule(271, (has_member_data, retired, announcements_may_be_old), wait_for_listing,
         "it boots again only if the cluster has not let it go"),
    Rule(272, (volume_of_another_node, not_listed, join_is_granted, may_rejoin), archive_data,
         "the operator gave up the old name; a copy of its data is kept"),
    Rule(274, (volume_of_another_node,), hold_renamed,
         "a volume belongs to one node name: under another name the cluster would lose one member and gain a new one"),
)
