"""A rollout stops at the first member that locks clients out, and at no other."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.logins import AMQP, AMQPS, NOT_CHECKED_YET, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout import logins
from rmqcluster.deploy.rollout.loop import NotReplicated
from rmqcluster.deploy.rollout.model import Intent, Underway
from rmqcluster.errors import NotRunning
from tests.deploy.rollout.rollout_world import Killed, Spec, World, node

GOOD = LoginCheck(LoginOutcome.ACCEPTED, AMQP, 5672)
GOOD_TLS = LoginCheck(LoginOutcome.ACCEPTED, AMQPS, 5671)
MOVED = replace(GOOD, port=5673, is_moved=True)


def having(outcome, check=GOOD):
    return replace(check, outcome=outcome)


class LoginWorld(World):
    """A configuration is named after the outcome of a login, which "old-" or "off-" may precede."""

    has_proxy = False

    def __init__(self, config="accepted", size=3, seed=0):
        super().__init__(Spec(size=size, config=config), seed)
        self.running = {name: member.spec for name, member in self.members.items()}
        self.checked = set(self.members)
        self.logins_made = []

    def _advance(self, name, member):
        if member.instance != member.revision:
            self.checked.discard(name)
            self.running[name] = member.spec
        elif member.state == "up" and self.random.random() < 0.3:
            self.checked.add(name)
        super()._advance(name, member)

    def _survey(self):
        survey = super()._survey()
        members = {
            node(name): replace(survey.member(node(name)), logins=self._announced(name)) for name in self.members
        }
        return replace(survey, members=members)

    def _announced(self, name):
        config = self.running[name].config
        if config.startswith("old-"):
            return None
        if config.startswith("off-"):
            return ()
        return (self._login(name),) if name in self.checked and not self.members[name].drained else NOT_CHECKED_YET

    def _login(self, name):
        return having(self.running[name].config.rpartition("-")[2])

    def _seat(self, name):
        return replace(super()._seat(name), addresses={AMQP: name})

    def observe(self):
        return replace(super().observe(), proxy={AMQP: "proxy"} if self.has_proxy else {})

    def invoke(self, arguments, seconds):
        if "--login" not in arguments:
            return super().invoke(arguments, seconds)
        place = arguments[-1]
        self.logins_made.append(place)
        is_cut = any(spec.config.startswith("unroutable-") for spec in self.running.values())
        check = having("closed" if is_cut else "accepted") if place == "proxy" else self._login(place)
        return Completed(0, json.dumps({"logins": [asdict(check)]}).encode())

    def roll_back(self, name):
        self.undrainable = True  # nobody can have logged in to it
        super().roll_back(name)
        self.undrainable = False

    def configs(self):
        return sorted(spec.config for spec in self.running.values())


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize("before", ["accepted", "old-accepted"])
def test_it_stops_at_the_first_member_and_rolls_it_back(before, size, seed):
    world = LoginWorld(before, size, seed)
    world.edit(config="dropped")
    with pytest.raises(NotRunning, match=r"(?s)locks out clients.*config differs.*=0.*rolled back, and serves again"):
        world.up()
    assert len(set(world.restarted)) == 1
    assert world.configs() == [before] * size


@pytest.mark.parametrize("after", ["closed", "denied", "hangs", "refused"])
@pytest.mark.parametrize("before", ["denied", "old-denied", "off-accepted"])
def test_members_that_were_not_known_to_accept_logins_do_not_hold_it_up(before, after):
    world = LoginWorld(before)
    world.edit(config=f"new-{after}")
    world.up()
    world.assert_arrived()


@pytest.mark.parametrize(
    ("before", "after"), [("dropped", "accepted"), ("accepted", "off-dropped"), ("accepted", "full")]
)
def test_a_cure_an_intended_lockout_and_a_full_member_pass(before, after):
    world = LoginWorld(before)
    world.edit(config=after)
    world.up()
    world.assert_arrived()


def test_a_member_that_cannot_go_back_stops_every_further_try_until_the_file_is_corrected():
    world = LoginWorld()
    world.edit(config="denied", version="4.1.4")
    for _ in range(2):
        with pytest.raises(NotRunning, match=r"(?s)config differs.*is left as it is"):
            world.up()
        assert world.configs() == ["accepted", "accepted", "denied"]
    world.edit(config="closed")
    with pytest.raises(NotRunning, match="locks out clients"):
        world.up()
    assert len(set(world.restarted)) == 1
    world.edit(config="accepted")
    world.up()
    world.assert_arrived()


@pytest.mark.parametrize("kill_at", range(1, 14))
def test_a_command_that_is_killed_forgets_no_lockout(kill_at):
    world = LoginWorld()
    world.edit(config="dropped")
    world.kill_at = kill_at
    with pytest.raises((Killed, NotRunning)):
        world.up()
    world.kill_at = 0
    with pytest.raises(NotRunning, match="locks out clients"):
        world.up()
    assert world.configs().count("accepted") >= 2


def test_a_member_that_refuses_already_is_restarted_first():
    world = LoginWorld()
    world.members["m3"].spec = world.running["m3"] = Spec(config="denied")
    world.edit(config="new-accepted")
    world.up()
    assert world.restarted[0] == "m3"


def test_a_silent_member_is_waited_for_and_not_rolled_back():
    world = LoginWorld()
    world.edit(config="silent")
    with pytest.raises(NotReplicated, match="new connections get no answer"):
        world.up()
    assert len(world.restarted) == 1


def test_no_member_goes_back_while_another_is_away():
    world = LoginWorld()
    world.edit(config="denied")
    whole_survey = world._survey

    def survey_without_m3():
        survey = whole_survey()
        unheard = replace(survey.member(node("m3")), ready=not world.restarted)
        return replace(survey, members={**survey.members, node("m3"): unheard})

    world._survey = survey_without_m3
    with pytest.raises(NotRunning, match="m2 is left as it is"):
        world.up()


def test_each_restart_is_followed_by_one_login_through_the_proxy():
    world = LoginWorld()
    world.has_proxy = True
    world.edit(config="new-accepted")
    world.up()
    assert world.logins_made == ["proxy"] * 4


@pytest.mark.parametrize(("before", "restarts"), [("accepted", 1), ("unroutable-old-accepted", 3)])
def test_a_proxy_stops_it_only_if_it_worked_before(before, restarts):
    world = LoginWorld(before)
    world.has_proxy = True
    world.edit(config="unroutable-accepted")
    if restarts == 1:
        with pytest.raises(NotReplicated, match="through the proxy"):
            world.up()
    else:
        world.up()
    assert len(world.restarted) == restarts


@pytest.mark.parametrize(
    ("before", "now", "is_lockout"),
    [
        ([GOOD], [MOVED], True),
        ([MOVED], [MOVED], False),
        ([MOVED], [GOOD], False),
        ([MOVED], [replace(MOVED, port=5674)], True),
        ([GOOD], [replace(GOOD, port=5673)], False),  # with RABBITMQ_NODE_PORT
        ([GOOD], [having("application-denied")], True),
        ([having("application-denied")], [having("application-denied")], False),
        ([GOOD], [having("no-passwords")], True),
        ([GOOD], [having("no-account")], False),
        ([GOOD], [having("vhost-down")], False),
        ([having("no-account")], [having("dropped")], True),
        ([having("needs-certificate", GOOD_TLS)], [having("needs-certificate", GOOD_TLS)], False),
        ([GOOD, GOOD_TLS], [GOOD, having("needs-certificate", GOOD_TLS)], True),
        ([GOOD, GOOD_TLS], [having("disabled"), GOOD_TLS], True),
        ([having("disabled"), GOOD_TLS], [MOVED, GOOD_TLS], False),
        ([GOOD, GOOD_TLS], [GOOD_TLS], False),  # TLS only
        ([GOOD], [GOOD, having("tls-failed", GOOD_TLS)], False),
        ([GOOD, having("tls-failed", GOOD_TLS)], [having("tls-failed", GOOD_TLS)], True),
    ],
)
def test_what_counts_as_a_lockout(before, now, is_lockout):
    assert bool(logins.lockout(before, now)) is is_lockout


def test_the_intent_keeps_the_logins_and_that_of_an_earlier_release_still_opens():
    intent = Intent(underway={"m1": Underway("r", logins=(MOVED,), changes=("a changed",))})
    assert Intent.from_text(intent.as_text()) == intent
    earlier = json.loads(intent.as_text())
    del earlier["underway"]["m1"]["logins"], earlier["underway"]["m1"]["changes"]
    assert Intent.from_text(json.dumps(earlier)) == Intent(underway={"m1": Underway("r")})
