"""With nonsense for every consent, difference and result, the planner and the loop decide the same."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK, NO_KEYRING, TOO_FEW_REPLICAS
from rmqcluster.deploy.rollout import model
from rmqcluster.deploy.rollout.loop import NotReplicated
from rmqcluster.deploy.rollout.model import Consent, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.results import check_switched, last_words
from rmqcluster.errors import OperationRefused, PlatformUnavailable
from tests.deploy.rollout.rollout_world import Spec, World

NONSENSE = "xyzzy"
BUSY = Completed(75, b"", b"rmqcluster: busy: rebalance since 03:11:20Z (4s ago)")


def refusal(text, **code):
    return Completed(1, json.dumps({"outcome": "refused", "text": text, **code}).encode(), b"requested drain")


class Scripted(World):
    """`drains` are answered first. `says` rewrites each text of the platform and of a command."""

    drain_refusal = refusal("q has too few replicas", code=TOO_FEW_REPLICAS)
    drains, says = (), str

    def _drain(self, name):
        answer, *self.drains = self.drains or [None]
        return answer or super()._drain(name)

    def observe(self):
        def reworded(things):
            return tuple(replace(thing, differences=tuple(map(self.says, thing.differences))) for thing in things)

        seen = super().observe()
        return replace(seen, seats=reworded(seen.seats), companions=reworded(seen.companions))

    def invoke(self, arguments, seconds):
        said = super().invoke(arguments, seconds)
        answer = json.loads(said.out or "{}")
        out = json.dumps({**answer, "text": self.says(answer["text"])}) if "text" in answer else said.out
        return Completed(said.code, out.encode(), self.says(said.err).encode())


@pytest.fixture
def garble(monkeypatch):
    def garble():
        monkeypatch.setattr(model, "CONSENT_WORDS", dict.fromkeys(Consent, NONSENSE))
        monkeypatch.setattr(Scripted, "says", lambda _, text: NONSENSE)

    return garble


@pytest.mark.parametrize(
    ("size", "edits", "state"),
    [
        (3, {"config": "b"}, {"wanted_services": {"redis": 2}}),
        (1, {"config": "b"}, {}),
        (5, {"size": 3}, {}),
        (3, {"version": "4.2.5"}, {"pending": frozenset({"some_flag"})}),
        (3, {"config": "b"}, {"undrainable": True}),
        (3, {"config": "b"}, {"drains": [BUSY, refusal("q is behind", code="refused")]}),
    ],
    ids=["restart", "outage", "shrink", "upgrade", "too few replicas", "drains that are tried again"],
)
def test_the_same_is_planned_and_done(garble, size, edits, state):
    def decisions():
        world = Scripted(Spec(size=size))
        vars(world).update(state)
        world.edit(**edits)
        plan = world.plan()
        world.up(plan)
        world.assert_arrived()
        return [(step.kind, step.names, step.consent) for step in plan.steps], world.actions

    expected = decisions()
    garble()

    assert decisions() == expected


def test_a_rollout_stops_at_a_member_whose_federation_links_cannot_move():
    world = Scripted()
    world.drains = [refusal(NONSENSE, code=FEDERATION_AT_RISK)]
    world.edit(config="b")

    with pytest.raises(OperationRefused, match=f"{NONSENSE}\nThen type again"):
        world.up(world.plan())


def test_one_consent_does_not_stand_for_another_that_reads_the_same(garble):
    garble()
    world = Scripted(pending=["some_flag"])
    world.edit(version="4.2.5")

    with pytest.raises(OperationRefused, match=rf"{NONSENSE}\) was not in the plan"):
        world.up(RolloutPlan(steps=(Step(StepKind.RESTART, ("m1",), "", Consent.OUTAGE),)))


@pytest.mark.ci
def test_the_name_of_a_queue_does_not_skip_the_drain():
    world = Scripted()
    world.undrainable, world.drain_refusal = True, refusal("needed by too few replicas: try again", code="refused")
    world.edit(config="b")

    with pytest.raises(NotReplicated, match="drain: refused: needed by"):
        world.up()
    assert world.restarted == []


def test_an_operation_that_is_waited_for_is_told_once():
    class Occupied(Scripted):
        def _survey(self):
            survey, is_busy, self.is_busy = super()._survey(), self.is_busy, False
            return replace(survey, operation="rebalance") if is_busy else survey

        def _drain(self, name):
            self.is_busy = bool(self.drains)
            return super()._drain(name)

    world = Occupied()
    world.is_busy, world.drains = False, [Completed(75, b"", f"busy for {seconds} s".encode()) for seconds in range(3)]
    world.edit(config="b")
    world.up()

    assert [line for line in world.said if "busy" in line] == ["  drain has to wait: busy: rebalance"]


@pytest.mark.parametrize(
    ("out", "err", "error"),
    [
        ({"code": NO_KEYRING}, NONSENSE, OperationRefused),
        ({"code": "refused"}, "cannot follow a change of the cookie", PlatformUnavailable),
        (None, NONSENSE, PlatformUnavailable),
    ],
)
def test_a_switch_of_the_cookie_is_judged_by_its_code(out, err, error):
    with pytest.raises(error, match=err[-5:]):
        check_switched(Completed(1, (json.dumps(out) if out else "").encode(), err.encode()))


def test_people_read_words():
    steps = (Step(StepKind.RESTART, ("m1",), "restart", Consent.OUTAGE), Step(StepKind.SPREAD, (), "spread"))

    assert [step["consent"] for step in RolloutPlan(steps=steps).as_json()["steps"]] == ["an outage", ""]
    assert last_words(refusal("q is behind")) == "refused: q is behind"
