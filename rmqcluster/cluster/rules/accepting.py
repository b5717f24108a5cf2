"""Rules that carry out `rmqcluster accept`: boot a member with an old copy of its disk, or with damaged files.

In a *rollback*, the operator goes back to the old copies of several disks, and gives up the members whose disks are or
may be newer. Those disks are fenced off first, and only then may the copies boot. The operation's *subject* is the
member that the command names, but every member with an old copy takes part.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import STATUS
from rmqcluster.cluster.core import evidence, generations
from rmqcluster.cluster.core.actions import AcceptFiles, EndOperation, GiveUpDisks, RaiseGeneration
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import accept_copied_files
from rmqcluster.cluster.rules.shared import broker_down, under_way

# How long the subject waits for the other old copies to be accepted.
FOLLOW_SECONDS = 30.0


def accepting(o: Observation) -> bool:
    """Tell whether the operator has asked this member to accept its disk, although it is old or damaged."""
    return evidence.operation_on_me(o, OperationKind.ACCEPT) is not None


def _given_up(o: Observation) -> frozenset[str]:
    """Return the members whose disks the current `accept` operation gives up."""
    operation = evidence.operation(o)
    if operation is None or operation.kind is not OperationKind.ACCEPT:
        return frozenset()
    return operation.lost or frozenset()


def rolling_back(o: Observation) -> bool:
    """Tell whether a rollback is under way, and this member's disk is one of the old copies that it keeps.

    An accepted disk no longer counts as old, so nothing happens if Redis replays the operation's record.
    """
    given_up = _given_up(o)
    return bool(given_up) and o.me not in given_up and o.disk.has_data and generations.is_current(o, o.me) is False


def not_fenced(o: Observation) -> bool:
    """Tell whether this member has yet to record that the newer disks are given up."""
    return under_way(o).id not in o.handled


def _awaited(o: Observation) -> list[str]:
    """Return the members that this one has to wait for before it accepts its copy.

    These are the given-up members that may still vote. The subject ends the operation, so it then also waits a limited
    time for the members whose old copies are not accepted yet.
    """
    given_up = _given_up(o)
    peers = {node: peer for node, peer in evidence.others(o).items() if peer.cluster_id == o.disk.cluster_id}
    may_vote = [
        node
        for node, peer in peers.items()
        if node in given_up and (peer.broker is not BrokerPhase.DOWN or peer.disk is DiskKind.DATA)
    ]
    goes_last = accepting(o) and o.store is not None and o.store.operation_age_seconds < FOLLOW_SECONDS
    return sorted(
        may_vote or (node for node in peers.keys() - given_up if goes_last and generations.is_current(o, node) is False)
    )


def others_awaited(o: Observation) -> bool:
    """Tell whether this member has to wait for others before it accepts its copy."""
    return bool(_awaited(o))


def _above_all(o: Observation, node: str) -> int:
    """Return a generation far above any that the disk of `node` is known to have had."""
    return generations.NEW_DISK_STEP + max(generations.generation_of(o, node) or 0, generations.newest(o, node) or 0)


def fence(o: Observation) -> Outcome:
    """Record far higher generations for the given-up disks, so that each of them counts as an old copy from now on."""
    given_up = sorted(_given_up(o))
    text = f"the disks of {', '.join(given_up)} are given up: they never vote again, and are replaced"
    return Outcome(
        (GiveUpDisks(under_way(o), tuple((node, _above_all(o, node)) for node in given_up)),), text, "waiting"
    )


def wait_for_others(o: Observation) -> Outcome:
    return Outcome(text=f"going back to the old copies: waiting for {', '.join(_awaited(o))}", state="waiting")


def accept(o: Observation) -> Outcome:
    """Accept this member's damaged files or old disk, so that it can boot. The subject also ends the operation.

    An old disk is accepted by raising its generation above the one that the others remember.
    """
    if o.disk.damage is not None and accepting(o):
        text = f"{o.me} boots with its files as they are. Follow it with: {STATUS}"
        return Outcome((AcceptFiles(), EndOperation(under_way(o), "done", text)), text, "starting")
    text = f"{o.me} continues with its present disk: the newer one is given up"
    if given_up := ", ".join(sorted(_given_up(o))):
        text = f"the old copies boot, then {given_up} is replaced. Follow it with: {STATUS}"
    # A rollback raises it far, because an absent given-up member may remember a higher generation.
    generation = _above_all(o, o.me) if given_up else 1 + max(o.disk.generation or 0, generations.newest(o, o.me) or 0)
    end_operation = (EndOperation(under_way(o), "done", text),) if accepting(o) else ()
    return Outcome((*accept_copied_files(o), RaiseGeneration(generation), *end_operation), text, "starting")


# fmt: off
RULES = (
    *section(broker_down,
        Rule(224, (rolling_back, not_fenced), fence,
             "a newer disk beside the accepted copies would break their queues"),
        Rule(226, (rolling_back, others_awaited), wait_for_others, "no copy boots while a given-up disk can vote"),
        Rule(228, (rolling_back,), accept, "the operator chose to go back to the old copies"),
    ),
    Rule(232, (accepting,), accept, "the operator gave up the newer disk, or what the damaged files have lost"),
)
