"""The operator accepted old copies of disks: the newer disks are fenced off first, then the copies may boot."""

from rmqcluster.base.commands import STATUS
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import generations as g
from rmqcluster.cluster.core.actions import AcceptFiles, EndOperation, GiveUpDisks, RaiseGeneration
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import accept_copied_files
from rmqcluster.cluster.rules.shared import broker_down, under_way

FOLLOW_SECONDS = 30.0  # how long the other copies are waited for; an older rmqcluster never follows


def accepting(o: Observation) -> bool:
    """The operator accepted this disk, though a newer one is remembered."""
    return e.operation_on_me(o, OperationKind.ACCEPT) is not None


def _given_up(o: Observation) -> frozenset[str]:
    found = e.operation(o)
    return found.lost or frozenset() if found is not None and found.kind is OperationKind.ACCEPT else frozenset()


def rolling_back(o: Observation) -> bool:
    """Newer disks are given up in favour of old copies, and mine is still one: a replayed record does nothing."""
    lost = _given_up(o)
    return bool(lost) and o.me not in lost and o.disk.has_data and g.is_current(o, o.me) is False


def not_fenced(o: Observation) -> bool:
    return under_way(o).id not in o.handled


def _awaited(o: Observation) -> list[str]:
    """Given-up members that may still vote; for the subject, which ends the operation, also the other copies."""
    lost, heard = _given_up(o), {n: a for n, a in e.others(o).items() if a.cluster_id == o.disk.cluster_id}
    voting = [
        n for n, a in heard.items() if n in lost and (a.broker is not BrokerPhase.DOWN or a.disk is DiskKind.DATA)
    ]
    goes_last = accepting(o) and o.store is not None and o.store.operation_age_seconds < FOLLOW_SECONDS
    return sorted(voting or (n for n in heard.keys() - lost if goes_last and g.is_current(o, n) is False))


def others_awaited(o: Observation) -> bool:
    return bool(_awaited(o))


def _above_all(o: Observation, node: str) -> int:
    return g.NEW_DISK_STEP + max(g.generation_of(o, node) or 0, g.newest(o, node) or 0)


def fence(o: Observation) -> Outcome:
    lost = sorted(_given_up(o))
    text = f"the disks of {', '.join(lost)} are given up: they never vote again, and are replaced"
    return Outcome((GiveUpDisks(under_way(o), tuple((n, _above_all(o, n)) for n in lost)),), text, "waiting")


def wait_for_others(o: Observation) -> Outcome:
    return Outcome(text=f"going back to the old copies: waiting for {', '.join(_awaited(o))}", state="waiting")


def accept(o: Observation) -> Outcome:
    if o.disk.damage is not None and accepting(o):
        text = f"{o.me} boots with its files as they are. Follow it with: {STATUS}"
        return Outcome((AcceptFiles(), EndOperation(under_way(o), "done", text)), text, "starting")
    text = f"{o.me} continues with its present disk: the newer one is given up"
    if lost := ", ".join(sorted(_given_up(o))):
        text = f"the old copies boot, then {lost} is replaced. Follow it with: {STATUS}"
    # A given-up member that is away may remember more of this disk than all who are heard.
    generation = _above_all(o, o.me) if lost else 1 + max(o.disk.generation or 0, g.newest(o, o.me) or 0)
    end = (EndOperation(under_way(o), "done", text),) if accepting(o) else ()
    return Outcome((*accept_copied_files(o), RaiseGeneration(generation), *end), text, "starting")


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
