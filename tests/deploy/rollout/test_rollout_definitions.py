"""A rollout whose comparison of the definitions fails, or finds that messages would be discarded."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cli.rollout import PlanOptions, report_drift, show
from rmqcluster.deploy.rollout.definitions import arguments, with_correction
from rmqcluster.deploy.rollout.loop import PASSING_SECONDS, NotReplicated, Rollout, Timer
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.text import plan_text
from rmqcluster.errors import CommandFailed, ExitCode, OperationRefused
from tests.deploy.rollout.rollout_world import World

FAILED = Completed(ExitCode.UNREACHABLE, stderr=b"no broker could be asked")
BUSY = Completed(ExitCode.TRY_AGAIN)


def comparison(*, is_due):
    return Completed(0, json.dumps({"definitions": asdict(DefinitionsPlan(is_due=is_due))}).encode())


class DefiningWorld(World):
    def __init__(self, *comparisons):
        super().__init__()
        self.comparisons = iter(comparisons)

    def observe(self):
        return replace(super().observe(), can_define=True)

    def _survey(self):
        return replace(super()._survey(), takes_definitions=True)

    def define(self, arguments, say):
        if "--plan" in arguments:
            return next(self.comparisons)
        self.actions.append("define")
        return Completed(0)


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize("answer", [FAILED, BUSY])
def test_a_plan_without_a_comparison_is_not_up_to_date(answer, as_json, capsys):
    code = show(DefiningWorld(answer).plan(), PlanOptions(only_plan=True, as_json=as_json), unchanged="up to date")

    output = capsys.readouterr().out
    assert code == ExitCode.DEGRADED
    assert "the definitions were not compared" in output
    assert "up to date" not in output


def test_the_other_steps_are_taken_before_the_rollout_fails():
    world = DefiningWorld(FAILED, FAILED)
    world.wanted_services["redis"] = 2
    with pytest.raises(CommandFailed, match="not compared: no broker could be asked"):
        world.up()
    assert world.services == {"redis": 2}


@pytest.mark.parametrize(("is_due", "actions"), [(True, ["define"]), (False, [])])
def test_a_later_comparison_decides(is_due, actions):
    world = DefiningWorld(FAILED, BUSY, comparison(is_due=is_due))
    world.up()
    assert world.actions == actions


def losing(*queues):
    return tuple({"vhost": "/", "queue": name, "messages": 5, "text": f"{name} loses 5"} for name in queues)


def compared(**fields):
    return Completed(0, json.dumps({"definitions": asdict(DefinitionsPlan(**{"is_due": True, **fields}))}).encode())


def run(world, plan):
    Rollout(world, plan, "up", print, Timer(sleep=lambda _: None)).run()


def test_a_step_that_discards_is_marked_and_names_the_queues():
    text = plan_text(DefiningWorld(compared(discards=losing(*(f"q{number}" for number in range(42))))).plan())
    assert "[discards messages]\nq0 loses 5\n" in text
    assert "q39 loses 5\nand 2 more, with 10 counted messages" in text


@pytest.mark.parametrize("later", [("a", "b"), ("a",), ()])
def test_consent_covers_the_queues_that_were_named(later):
    world = DefiningWorld(compared(discards=losing("a", "b")), BUSY, compared(discards=losing(*later)))
    run(world, world.plan())
    assert world.actions == ["define"]


def test_consent_does_not_cover_a_queue_that_has_filled_since():
    world = DefiningWorld(compared(discards=losing("a")), compared(discards=losing("a", "b")))
    with pytest.raises(OperationRefused, match=r"not in the plan\.\nb loses 5\n"):
        run(world, world.plan())
    assert world.actions == []


def test_a_late_comparison_shows_its_discards_and_stops(capsys):
    world = DefiningWorld(BUSY, compared(discards=losing("a")))
    with pytest.raises(OperationRefused, match="discards messages"):
        run(world, world.plan())
    assert (world.actions, "a loses 5" in capsys.readouterr().out) == ([], True)


@pytest.mark.parametrize("is_due", [True, False])
def test_what_a_correction_discards_is_shown_before_it_is_agreed_to(is_due):
    answer = compared(is_due=is_due, can_correct=True, correction_discards=losing("a"))
    world = DefiningWorld(answer, answer)
    plan = world.plan()
    assert "If it is corrected: a loses 5" in plan_text(plan)
    assert not any(step.consent for step in plan.steps)
    assert "--no-discards" in arguments(plan.definitions)

    run(world, with_correction(plan))
    assert world.actions == ["define"]


@pytest.mark.parametrize("is_late", [False, True])
def test_up_fails_while_drift_remains(is_late, capsys):
    world = DefiningWorld(*[BUSY] * is_late, compared(is_due=False, can_correct=True))

    outcome = Rollout(world, world.plan(), "up", print, Timer(sleep=lambda _: None)).run()

    assert report_drift(outcome, PlanOptions(offers_correction=True)) == ExitCode.DEGRADED
    assert "up --yes" in capsys.readouterr().err
    assert report_drift(outcome, PlanOptions()) == ExitCode.OK  # `scale` and `rotate` do not look after drift


def test_corrected_drift_is_no_failure():
    world = DefiningWorld(compared(is_due=False, can_correct=True))

    outcome = Rollout(world, with_correction(world.plan()), "up", print, Timer(sleep=lambda _: None)).run()

    assert (world.actions, report_drift(outcome, PlanOptions(offers_correction=True))) == (["define"], ExitCode.OK)


class TroubledWorld(DefiningWorld):
    alarms = ()

    def _survey(self):
        survey = super()._survey()
        return replace(survey, unsettled=survey.unsettled or "trouble", alarms=self.alarms)


def test_an_edit_of_the_definitions_does_not_wait_out_other_trouble():
    world = TroubledWorld(compared())

    world.up()

    assert world.actions == ["define"]
    assert world.now < 2 * PASSING_SECONDS


def test_restarts_do_not_wait_out_an_alarm_but_any_other_trouble():
    world = TroubledWorld(compared(is_due=False), compared(is_due=False))
    world.edit(config="b")
    with pytest.raises(NotReplicated, match="trouble"):
        world.up()

    world.alarms = ("disk rabbit@m1",)
    world.edit(config="c")
    world.up()

    assert (len(world.restarted), world.stored) == (6, "")
