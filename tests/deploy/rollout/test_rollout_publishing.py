"""A rollout stops at the first member whose restart stops publishers, and says when it could not test that."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.logins import LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.loop import NotReplicated, request_restart
from rmqcluster.errors import NotRunning
from tests.deploy.rollout.rollout_world import Killed, Spec, World, node

ALARMS = ("memory", "disk")


class PublishingWorld(World):
    """A configuration is named after the alarm that it raises or the outcome of a message, up to any "-"."""

    def __init__(self, before, after, size=3):
        super().__init__(Spec(size=size, config=before))
        self.running = dict.fromkeys(self.members, before)
        self.booted_at = {}
        self.edit(config=after)

    def _boot(self, name, member):
        super()._boot(name, member)
        self.running[name] = member.spec.config
        self.booted_at[name] = self.now

    def _effect(self, name):
        if self.running[name].endswith("-briefly") and self.now > self.booted_at[name] + 5:
            return "delivered"
        return self.running[name].partition("-")[0]

    def _seat(self, name):
        return replace(super()._seat(name), addresses={"amqp": name})

    def _survey(self):
        survey = super()._survey()
        effects = {node(name): self._effect(name) for name in self.members if self._serves(name)}
        login = (LoginCheck(LoginOutcome.ACCEPTED),)
        members = {
            name: replace(member, logins=() if effects.get(name) == "off" else login)
            for name, member in survey.members.items()
        }
        alarms = tuple(f"{effect} {name}" for name, effect in effects.items() if effect in ALARMS)
        return replace(survey, members=members, alarms=alarms)

    def invoke(self, arguments, seconds):
        if "--message" not in arguments:
            return super().invoke(arguments, seconds)
        effect = self._effect(arguments[-1])
        assert effect != "off"
        assert not self._survey().alarms, "a blocked connection would keep its queue"
        return Completed(0, json.dumps({"message": {"outcome": effect, "detail": "its reason"}}).encode())

    def roll_back(self, name):
        self.undrainable = True  # a rollback does not drain
        super().roll_back(name)
        self.undrainable = False

    def count(self, text):
        return sum(text in line for line in self.said)


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ("delivered", "memory", "a memory alarm"),
        ("off", "disk", "a disk alarm"),
        ("memory", "disk", "a disk alarm"),
        ("delivered", "refused", "refuses a test message.*its reason"),
    ],
)
def test_it_stops_at_the_first_member_and_rolls_it_back(before, after, reason, size):
    world = PublishingWorld(before, after, size)
    with pytest.raises(NotRunning, match=f"(?s){reason}.*config differs.*rolled back"):
        world.up()
    assert len(set(world.restarted)) == 1
    assert set(world.running.values()) == {before}


@pytest.mark.parametrize("after", ["memory", "refused"])
@pytest.mark.parametrize("kill_at", range(1, 8))
def test_a_second_command_compares_with_what_the_first_has_seen(after, kill_at):
    world = PublishingWorld("delivered", after)
    world.kill_at = kill_at
    with pytest.raises(Killed):
        world.up()
    with pytest.raises(NotRunning, match="rolled back"):
        world.up()
    assert set(world.running.values()) == {"delivered"}


@pytest.mark.parametrize(
    ("before", "after", "caveat", "count"),
    [
        ("delivered", "delivered-too", "message", 0),
        ("delivered", "memory-briefly", "not tested", 0),
        ("delivered", "unanswered-briefly", "not tested", 0),
        ("refused", "delivered", "message", 0),
        ("memory", "delivered", "not tested with a message: an alarm", 2),
        ("refused", "refused-too", "a test message failed", 3),
        ("delivered", "untested", "not tested with a message: its reason", 3),
        ("delivered", "off", "not tested with a message: RMQCLUSTER_LOGIN_CHECK_SECONDS is 0", 3),
    ],
)
def test_a_change_that_makes_nothing_worse_arrives_and_names_what_is_unconfirmed(before, after, caveat, count):
    world = PublishingWorld(before, after)
    world.up()
    world.assert_arrived()
    assert world.count(caveat) == count


def test_a_member_that_never_answers_is_not_passed_or_rolled_back():
    world = PublishingWorld("delivered", "unanswered")
    with pytest.raises(NotReplicated, match="test message has not arrived"):
        world.up()
    assert len(world.restarted) == 1


def stopped(config):
    world = PublishingWorld(config, config)
    world.members.clear()
    world.had_outage = True
    return world


@pytest.mark.parametrize(
    ("config", "result"),
    [
        ("delivered", "a test message was confirmed and delivered"),
        ("unanswered-briefly", "a test message was confirmed and delivered"),
        ("off", "not tested with a message"),
    ],
)
def test_members_that_are_started_get_a_test_message(config, result):
    world = stopped(config)
    world.up()
    world.assert_arrived()
    assert world.count(f"m1, m2, m3: {result}") == 1


@pytest.mark.parametrize(("config", "error"), [("refused", NotRunning), ("unanswered", NotReplicated)])
def test_a_start_fails_if_its_test_message_does_and_an_edit_cures_that(config, error):
    world = stopped(config)
    with pytest.raises(error, match=r"m1.*test message.*its reason"):
        world.up()
    assert world.restarted == []
    world.edit(config="delivered")
    world.up()
    world.assert_arrived()


def test_a_run_without_an_edit_reports_that_the_message_still_fails():
    world = stopped("refused")
    with pytest.raises(NotRunning):
        world.up()
    world.up()
    assert world.count("m1: a test message failed") == 1


class ShortOfReplicas(PublishingWorld):
    """A queue lacks a replica, which is not added during an alarm."""

    def _survey(self):
        survey = super()._survey()
        if not survey.alarms or not all(map(self._serves, self.listed)):
            return survey
        return replace(survey, lacking="a replica is missing", alarm_withholds_replicas=True)

    def _drain(self, name):
        return super()._drain(name) if self._is_whole(but=name) else Completed(1, b"", b"a queue needs it")


@pytest.mark.parametrize("alarm", ALARMS)
def test_replicas_that_an_alarm_withholds_do_not_block_the_edit_that_ends_it(alarm):
    world = ShortOfReplicas(alarm, "delivered")
    world.up()
    world.assert_arrived()


def test_a_restart_without_an_edit_waits_for_those_replicas():
    world = ShortOfReplicas("disk", "disk")
    request_restart(world)
    with pytest.raises(NotReplicated, match="a replica is missing"):
        world.up()
    assert world.restarted == []


def test_a_rollout_names_the_member_whose_broker_was_killed():
    class KillingWorld(PublishingWorld):
        def _survey(self):
            survey = super()._survey()
            members = {name: replace(row, was_killed_before=name == node("m2")) for name, row in survey.members.items()}
            return replace(survey, members=members)

    world = KillingWorld("delivered", "delivered-too")
    world.up()
    assert world.count("was killed") == world.count("m2: its broker was killed") == 1
