"""An operator who reads the DO lines of a simulated cluster, and types their commands until it is HEALTHY."""

import argparse
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from rmqcluster.base.commands import Advice
from rmqcluster.cluster.control import guards, members, plans
from rmqcluster.cluster.control.request import OperationRequest, submit
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind, deadline_seconds
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.status.history import read_past
from rmqcluster.cluster.status.model import Sources, Status, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from rmqcluster.errors import Busy
from tests.sim import judge
from tests.sim.kernel import Violation
from tests.sim.world import World
from tests.support.memory_store import MemoryStore

READS_SECONDS = 5.0
STEADY_SECONDS = 25.0  # for which advice has to stay the same before it is followed
STEP_SECONDS = 400.0
READ_ONLY = ("status", "logs", "explain", "history")
Steps = Mapping[str, Callable[[], object]]


def status(world: World) -> Status:
    past = read_past(world.state.events, world.kernel.now)
    return summarise(Sources(world.policy, _store(world).snapshot(), past=past))


def await_hold(world: World, kind: HoldKind, seconds: float = STEP_SECONDS) -> None:
    deadline = world.kernel.now + seconds
    while kind not in (member.held_kind for member in status(world).members):
        assert world.kernel.now < deadline, f"nobody is held as {kind}:\n{status_text(status(world))}"
        world.kernel.run_until(world.kernel.now + READS_SECONDS)


def follow(world: World, by_hand: Steps | None = None, decline: tuple[str, ...] = ()) -> list[str]:
    """Follows the advice until the cluster is HEALTHY, and returns the steps. A refusal or a standstill fails.

    `by_hand` does what is no command of ours, once a DO line has its words. Otherwise the first command is typed that
    was not typed before, except those in `decline`.
    """
    by_hand = by_hand or {}
    taken: list[str] = []
    deadline = world.kernel.now + STEP_SECONDS
    step = None
    earlier = list(world.state.events)
    unadvised = world.state.operation.id if world.state.operation else None  # it was asked for before any advice
    since = world.kernel.now
    while (shown := status(world)).verdict is not Verdict.HEALTHY or shown.operation:
        deadline = max(deadline, world.copies_of_replicas.advanced_at + STEP_SECONDS)
        assert world.kernel.now < deadline, f"the advice leads nowhere after {taken}:\n{status_text(shown)}"
        advised = [words for words in _steps(shown, by_hand) if not words.startswith(READ_ONLY + decline)]
        first = next((words for words in advised if words not in taken), None)
        if first != step or shown.operation:
            step = first
            since = world.kernel.now
        if step is not None and world.kernel.now - since >= STEADY_SECONDS:
            with suppress(Busy):  # it says to try again
                if step in by_hand:
                    by_hand[step]()
                else:
                    _type(world, step, shown)
                taken.append(step)
                deadline = world.kernel.now + STEP_SECONDS
        world.kernel.run_until(world.kernel.now + READS_SECONDS)
        refusals = [event for event in world.state.events if event.kind == "refused" and event not in earlier]
        not_ours = {unadvised, *world.operator.operation_ids}
        refused = [event.text for event in refusals if event.operation not in not_ours]
        assert not refused, f"after {taken}: {refused}"
    return taken


def follow_to_the_end(world: World) -> None:
    """Follows the advice as an operator whose lost disks are gone for good, and who agrees to every loss."""
    world.operator.helps = False
    by_hand = {
        "a new volume too": lambda: _give_new_volumes(world),
        "whose data is given up too": lambda: _stop_other_survivors(world),
        "and continue from the sound files": lambda: _stop_other_survivors(world),
        "restart it": lambda: _restart(world, world.names),
        "delete those queues": lambda: _delete_lost_queues(world),
        "remove the obstacle": lambda: _delete_lost_queues(world),
    }
    try:
        follow(world, by_hand)
    except Violation:
        raise
    except AssertionError as failure:
        raise Violation("L2", str(failure)) from None


def _restart(world: World, nodes: Iterable[str]) -> None:
    for node in nodes:
        world.processes[node].kill()
        world.start(node)


def _stop_other_survivors(world: World) -> None:
    """They are started again once the recovery has given the cluster its new id."""
    cluster = judge.serving_cluster(world)
    old_id = cluster.founding_id
    named = re.search(r"stop (rabbit@.*?), (?:whose data|and continue)", "\n".join(status(world).to_do[0]))
    others = re.findall(r"rabbit@[\w-]+", named[1])
    for node in others:
        world.processes[node].kill()

    def start_after_recovery() -> None:
        if cluster.founding_id == old_id:
            world.kernel.after(READS_SECONDS, start_after_recovery)
            return
        for node in others:
            world.start(node)

    start_after_recovery()


def _give_new_volumes(world: World) -> None:
    used = [node for node in world.names if world.disks[node].is_of_value]
    for node in used:
        disk = world.disks[node]
        assert disk.db is None or disk.is_early or disk.is_unused, f"the advice destroys the data of {node}"
        world.processes[node].kill()
        world.wipe(node, broker_only=False)
        world.start(node)
    world.give_up_cluster()


def _delete_lost_queues(world: World) -> None:
    cluster = judge.serving_cluster(world)
    sound = judge.sound_members(world, cluster)
    cluster.queues = {name: q for name, q in cluster.queues.items() if len(q.voters & sound) >= q.majority}


def _steps(shown: Status, by_hand: Steps) -> list[str]:
    lines = shown.to_do[0]
    manual = [words for words in by_hand if any(words in line for line in lines)]
    return manual + [command.words for line in lines for command in Advice(line).commands]


def _store(world: World) -> MemoryStore:
    return MemoryStore(world.state, "operator", "operator", world.policy)


def _type(world: World, words: str, shown: Status) -> None:
    store = _store(world)
    view = store.snapshot()
    if words == "clear --identity":
        store.clear()
        assert not store.clear_identity(view.record.cluster_id)
        world.give_up_cluster()
        return
    plan = _plan(words, view, shown.verdict)
    assert plan.refusal is None, f"{words} is refused: {plan.refusal}\n{status_text(shown)}"
    submit(store, plan.request, "operator", deadline_seconds(plan.request.kind, world.policy))
    world.kernel.log("operator", words)
    if plan.request.kind is OperationKind.ACCEPT:
        if judge.has_lost_majority(world):
            world.accept_loss(plan.request.subject, plan.request.lost or frozenset())
        world.disks[plan.request.subject].db.damaged = False  # docs/disks.md says to move such a file off the volume
    world.operator.asked[plan.request.kind, plan.request.subject] = world.kernel.now


def _plan(words: str, view: StoreView, verdict: Verdict) -> plans.Plan:
    """Makes the request as the command line does, whose questions are all answered with yes."""
    parser = argparse.ArgumentParser()
    parser.add_argument("kind", type=OperationKind)
    parser.add_argument("node", nargs="?", default="")
    parser.add_argument("--from", dest="source")
    parser.add_argument("--lost", action="append", default=[])
    parser.add_argument("--accept-data-loss", action="store_true")
    typed = parser.parse_args(words.split())
    if typed.kind is OperationKind.ACCEPT:
        return plans.accept(view, typed.node, tuple(typed.lost))
    if typed.kind is OperationKind.ADOPT:
        return plans.Plan(OperationRequest(typed.kind), guards.adopt(view))
    if typed.kind is OperationKind.RECOVER:
        lost = (view.announcements[typed.source].listed | members.listed(view)) - {typed.source}
        request = OperationRequest(typed.kind, typed.source, consent=True, lost=lost)
        return plans.Plan(request, guards.recover(view, verdict, typed.source))
    return plans.Plan(OperationRequest(typed.kind, typed.node, True), getattr(guards, typed.kind)(view, typed.node))
