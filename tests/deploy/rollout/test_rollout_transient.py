"""A restart drops a classic queue's transient messages, so it counts them and needs consent."""

import io
from dataclasses import replace

import click
import pytest

from rmqcluster.cli.rollout import PlanOptions, agree
from rmqcluster.deploy.rollout.loop import NotReplicated, Rollout, Timer
from rmqcluster.deploy.rollout.model import Consent
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.text import plan_text
from rmqcluster.errors import OperationRefused
from tests.deploy.rollout.rollout_world import Spec, World


def waiting(**counts):
    return [{"vhost": "/", "queue": queue, "messages": count} for queue, count in counts.items()]


def edited(world=None, **transient):
    world = world or World()
    world.edit(config="b")
    world.transient = transient
    return world


def consents(plan):
    return {step.names[0]: step.consent for step in plan.steps if step.consent}


def test_a_restart_without_transient_messages_asks_nothing():
    assert consents(edited().plan()) == {}


@pytest.mark.parametrize("make_plan", [Observer.plan, Observer.restart_plan])
def test_the_plan_names_each_loss_and_marks_its_restart(make_plan):
    plan = make_plan(Observer(edited(m2=waiting(cache=1000), m3=None)))

    assert consents(plan) == {"m2": Consent.DISCARD, "m3": Consent.DISCARD}
    assert "m2: / cache loses its transient messages, as in any restart: 1,000" in plan_text(plan)
    assert "m3: its transient messages could not be counted" in plan_text(plan)


@pytest.mark.parametrize(("silent", "asked"), [((), ["m3"]), (("m1",), ["m3", "m1"]), (("m3",), ["m3", "m2"])])
def test_one_member_counts_for_all_that_answer_it(silent, asked):
    world = edited(m2=waiting(cache=7), **dict.fromkeys(silent))

    assert consents(world.plan()) == dict.fromkeys(("m2", *silent), Consent.DISCARD)
    assert world.counted_by == asked


def test_many_queues_leave_room_for_the_changes():
    text = plan_text(edited(m1=waiting(**{f"q{count}": count for count in range(1, 101)})).plan())

    assert "q100 loses" in text
    assert "and 90 more queues lose 4,095\nconfig differs" in text


@pytest.mark.parametrize("size", [1, 3])
def test_a_script_without_yes_is_stopped(size, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO())

    with pytest.raises(click.Abort):
        agree(edited(World(Spec(size=size)), m1=waiting(cache=1)).plan(), PlanOptions())

    assert "discards messages; --yes gives it" in "".join(capsys.readouterr())


def test_a_member_that_is_down_is_not_asked():
    world = edited(m2=None)
    world.members["m2"].state = "failed"

    assert consents(world.plan()) == {}


@pytest.mark.parametrize("planned", [waiting(cache=5), None])
def test_consent_covers_what_the_plan_named(planned):
    world = edited(m2=planned)
    plan = world.plan()
    world.transient = {"m2": waiting(cache=500)}

    world.up(plan)

    assert sorted(world.restarted) == ["m1", "m2", "m3"]


def test_a_queue_that_has_filled_since_stops_the_rollout_before_the_drain():
    world = edited(m2=waiting(cache=5))
    plan = world.plan()
    world.transient["m3"] = waiting(late=7)

    with pytest.raises(OperationRefused, match=r"m3: / late loses .*: 7\n.*--yes"):
        world.up(plan)

    assert world.restarted == ["m2"]
    assert ("drain", "m3") not in world.actions


def test_yes_covers_a_queue_that_has_filled_since():
    world = edited()
    plan = world.plan()
    world.transient["m3"] = waiting(late=7)

    Rollout(world, plan, "up", print, Timer(world.sleep, lambda: world.now)).run(yes=True)

    assert len(world.restarted) == 3


def test_messages_in_transit_are_waited_for():
    class Consuming(World):
        def sleep(self, seconds):
            super().sleep(seconds)
            if self.now > 5:
                self.transient = {}

    world = edited(Consuming())
    plan = world.plan()
    world.transient["m2"] = waiting(replies=1)

    world.up(plan)

    world.assert_arrived()
    assert "  m2: transient messages are waiting for their consumers" in world.said


def test_a_renewal_of_certificates_names_the_loss_and_goes_on():
    class Renewing(World):
        def _seat(self, name):
            return replace(super()._seat(name), only_renews_certificates=True)

    world = edited(Renewing(), m2=waiting(cache=5))
    plan = world.plan()

    world.up(agree(plan, PlanOptions()))

    assert "cache loses" in plan_text(plan)
    assert len(world.restarted) == 3


def test_a_stop_of_the_cluster_counts_on_every_member():
    lines = Observer(edited(m1=waiting(a=1), m3=waiting(b=2))).stop_losses()

    assert [line.split(" loses")[0] for line in lines] == ["m3: / b", "m1: / a"]


class Recovering(World):
    """Its members count their transient messages again after a minute."""

    def sleep(self, seconds):
        super().sleep(seconds)
        if self.now > 60:
            self.transient = {}


def test_a_member_that_cannot_count_is_waited_for_and_no_consumer_is_blamed():
    world = edited(Recovering())
    plan = world.plan()
    world.transient["m2"] = None

    world.up(plan)

    world.assert_arrived()
    assert "  m2 does not answer, so its transient messages cannot be counted" in world.said
    assert "consumers" not in "".join(world.said)


@pytest.mark.parametrize(("queues", "error"), [(waiting(late=7), OperationRefused), (None, NotReplicated)])
@pytest.mark.parametrize("is_drained", [False, True])
def test_a_stopped_rollout_says_that_a_member_is_still_drained(queues, error, is_drained):
    world = edited()
    world.members["m2"].drained = is_drained
    plan = world.plan()
    world.transient["m2"] = queues

    with pytest.raises(error) as stopped:
        world.up(plan)

    assert ("m2 stays drained" in str(stopped.value)) == ("revive rabbit@m2" in str(stopped.value)) == is_drained
    assert world.restarted == []
