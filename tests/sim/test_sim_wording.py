"""With nonsense for every hold, blocker, note, reason and event, a simulated cluster has the same history."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import Decision
from rmqcluster.cluster.core.remarks import BlockerKind, Code, HoldKind
from rmqcluster.cluster.status.history import read_past
from rmqcluster.cluster.status.model import Sources
from rmqcluster.supervisor.agent import agent
from tests.sim import disks_rig as disks
from tests.sim import operations_rig as operations
from tests.sim import run
from tests.sim.operator import Operator
from tests.sim.world import World
from tests.support.builders.remark_builder import NONSENSE, TEXTS, without_words
from tests.support.wording_checks import judgement

SEEDS = (68, 43, 93, 122, 11)
JUDGED_SECONDS = 5.0


def history(scenario, garble: bool):
    """Every decision of every supervisor, and every few seconds what status, guards and survey make of its reading."""
    worlds, decisions, judged, kinds = [], [], {}, set()
    real_decide, real_init = agent.decide, World.__init__

    def init(world, *arguments, **named):
        worlds.append(world)
        real_init(world, *arguments, **named)

    def decide(rules, o):
        decision = real_decide(rules, o)
        decisions.append((o.me, o.now, without_words(decision)))
        kinds.add(decision.held and decision.held.kind)
        moment = len(worlds), worlds[-1].kernel.now // JUDGED_SECONDS
        if o.store is not None and moment not in judged:
            events = worlds[-1].state.events
            past = read_past(events, events[-1].at if events else 0.0)
            judged[moment] = judgement(Sources(o.policy, o.store, past=past)), replace(past, failed={})
            kinds.update(event.code for event in events)
            kinds.update(blocker.kind for said in o.store.announcements.values() for blocker in said.findings)
        return decision

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(World, "__init__", init)
        patch.setattr(agent, "decide", decide)
        if garble:
            translate_for_people(patch)
            for record, names in (TEXTS | {Decision: ("reason",)}).items():
                patch.setattr(record, "__init__", garbling(record.__init__, names))
        scenario()
    return decisions, judged, kinds


def translate_for_people(patch):
    """The simulated operator and the scenarios' own assertions do read the words."""
    held, events = operations.held, disks.events
    patch.setattr(Operator, "reads", lambda _, advice: advice.translate(NONSENSE))
    patch.setattr(operations, "held", lambda world, node: held(world, node).translate(NONSENSE))
    patch.setattr(disks, "events", lambda world, kind, words: events(world, kind, words.translate(NONSENSE)))


def garbling(init, names):
    def garbled_init(record, *arguments, **named):
        init(record, *arguments, **named)
        for name in names:
            text = getattr(record, name)
            if not isinstance(text, Nonsense):  # a copy of a record is not translated back
                object.__setattr__(record, name, Nonsense(text.translate(NONSENSE)))

    return garbled_init


class Nonsense(str):
    __slots__ = ()


def seeds():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(run, "converge", run.settle)  # nobody could follow garbled advice
        assert [result.failure for result in map(run.run_seed, SEEDS)] == [None] * len(SEEDS)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("scenario", "met"),
    [
        (seeds, {BlockerKind.WAITS, BlockerKind.OPERATOR, Code.LOST, Code.MOVED, Code.MINORITY, Code.STOP_REQUESTED}),
        (disks.an_old_copy_that_redis_alone_knows_waits_for_the_operator, {HoldKind.OLD_COPY}),
        (disks.restoring_the_last_volume_too_releases_the_held_ones, {HoldKind.ROLLBACK, Code.RESTORED}),
        (operations.forgotten_while_down_waits_for_a_rejoin, {HoldKind.FORGOTTEN}),
    ],
    ids=["seeds", "an old copy", "a restore", "a forgotten member"],
)
def test_the_same_happens_whatever_is_said(scenario, met):
    decisions, judged, kinds = history(scenario, garble=False)

    assert kinds >= met
    assert history(scenario, garble=True) == (decisions, judged, kinds)
