"""Servers learn a secret first and forget the old one last, however the command is killed. And the full stop."""

from dataclasses import asdict, replace
from itertools import count

import pytest

from rmqcluster.deploy.rollout import moves, rotation, survey
from rmqcluster.deploy.rollout.model import COOKIE, Companion, Consent, Intent, Step, StepKind
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.rotation import CREDENTIALS, POSTGRES_PASS, REDIS_PASS
from rmqcluster.errors import NotRunning, OperationRefused, WrongArgument
from tests.deploy.rollout.rollout_world import BROKEN, OK, Completed, Killed, World


class Rotating(World):
    """A member's configuration stands for all its secrets."""

    def __init__(self, seed=0):
        super().__init__(seed=seed)
        self.accepted = {COOKIE: "a", REDIS_PASS: "a", POSTGRES_PASS: "a"}
        self.servers, self.accounts, self.installed = "a", "a", set()
        self.switch_plan = OK

    def up(self, plan=None):
        self.installed = set()  # a new command
        super().up(plan)
        rotation.end_rotation(self)

    def sleep(self, seconds):
        super().sleep(seconds)
        if self._is_whole() and len(configured := {one.spec.config for one in self.members.values()}) == 1:
            self.accounts = configured.pop() if self.random.random() < 0.2 else self.accounts

    def observe(self):
        found, is_due = super().observe(), self.servers != self.wanted.config
        seats = tuple(replace(one, secrets=(COOKIE, REDIS_PASS) if one.differences else ()) for one in found.seats)
        due = {COOKIE: any(one.secrets for one in seats), REDIS_PASS: is_due, POSTGRES_PASS: is_due}
        credentials = tuple(one for name, one in CREDENTIALS.items() if due[name] and name not in self.installed)
        late = (Companion("servers", ("differs",)),) if is_due else ()
        return replace(found, seats=seats, credentials=credentials, companions=late)

    def install(self, credential):
        self._point()
        if credential == POSTGRES_PASS:
            assert self.accounts == self.wanted.config, "tasks stall until the rollout has ended"
        self.accepted[credential] = self.wanted.config
        self._point()
        self.installed.add(credential)

    def deploy(self, names):
        if names != ("servers",):
            assert self.accepted[COOKIE] == self.accepted[REDIS_PASS] == self.wanted.config
            return super().deploy(names)
        self._point()
        assert {self.accounts, *self.accepted.values()} == {self.wanted.config}
        self.servers = self.wanted.config
        return self._point()

    def invoke(self, arguments, seconds):
        return self.switch_plan if arguments[0] == "switch-cookie" else super().invoke(arguments, seconds)

    def _survey(self):
        return replace(
            super()._survey(), provisioned={one.spec.config for one in self.members.values()} == {self.accounts}
        )


def rotating(seed=0):
    world = Rotating(seed)
    world.edit(config="b")
    return world


@pytest.mark.ci
def test_a_rotation_that_is_killed_at_any_point_continues():
    for point in count(1):
        world = rotating(seed=point)
        world.kill_at = point
        try:
            world.up()
            break
        except Killed:
            world.kill_at = 0
        if world.actions or world.accepted[POSTGRES_PASS] == "b":
            is_open = world.servers == "a"
            assert not is_open or rotation.is_continued([COOKIE], Observer(world).observe(), "up", {})
        world.up()
        world.assert_arrived()
        assert sorted(world.restarted) == ["m1", "m2", "m3"]
    assert point > 25
    assert world.servers == "b"


def test_a_member_that_is_down_blocks_the_start_by_name():
    world = rotating()
    world.members["m2"].state = "failed"

    with pytest.raises(OperationRefused, match="and m2 does not"):
        world.up()
    with pytest.raises(OperationRefused, match="and m2 does not"):
        rotation.is_continued(["MQ_APP1_PASS"], Observer(world).observe(), "up", {})
    assert (world.actions, set(world.accepted.values())) == ([], {"a"})


def test_members_that_cannot_switch_are_found_before_any_change():
    world = rotating()
    world.switch_plan = Completed(1, b"", b"m3 cannot follow")

    with pytest.raises(OperationRefused, match="m3 cannot follow"):
        world.up()
    assert set(world.accepted.values()) == {"a"}


def test_a_member_is_not_rolled_back_to_a_cookie_that_its_volume_has_lost():
    world = Rotating()
    world.edit(config=BROKEN)

    with pytest.raises(NotRunning, match="m2 is left as it is"):
        world.up()


def test_another_rotation_waits_for_the_unfinished_one():
    world = rotating()
    world.kill_at = 5
    with pytest.raises(Killed):
        world.up()

    with pytest.raises(OperationRefused, match=r"is unfinished\. First type: up"):
        rotation.is_continued([COOKIE, "MQ_APP1_PASS"], Observer(world).observe(), "up", {})


VARIABLES = [COOKIE, "MQ_ADMIN_PASS", "MQ_APP1_PASS", REDIS_PASS, "certificates", "ca"]


@pytest.mark.parametrize(
    ("names", "wanted"),
    [
        ((), VARIABLES[:-1]),
        (("accounts", "MQ_APP1_PASS"), ["MQ_ADMIN_PASS", "MQ_APP1_PASS"]),
        (("cookie", "certificates"), [COOKIE, "certificates"]),
    ],
)
def test_names_stand_for_variables(names, wanted):
    assert rotation.chosen(names, VARIABLES, everything=not names) == wanted


@pytest.mark.parametrize(("names", "everything"), [((), False), (("cookie",), True), (("postgres",), False)])
def test_other_names_are_refused_with_the_choices(names, everything):
    with pytest.raises(WrongArgument, match="cookie, accounts, redis, certificates"):
        rotation.chosen(names, VARIABLES, everything=everything)


class Parting(World):
    had_outage = undrainable = True

    def _seat(self, name):
        found = super()._seat(name)
        return replace(found, together="they would not understand each other" if found.differences else "")

    def _is_whole(self, but=""):
        return bool(but) or super()._is_whole()


def test_members_that_cannot_talk_to_the_old_ones_restart_together_with_consent():
    world = Parting()
    world.edit(config="b")
    (step,) = world.plan().steps
    assert (step.kind, step.consent) == (StepKind.FULL_STOP, Consent.OUTAGE)

    world.up()

    assert world.actions == [("deploy", "m1", "m2", "m3")]
    world.assert_arrived()


def test_nothing_rotates_before_an_adoption():
    found = Observer(Rotating()).observe()

    with pytest.raises(OperationRefused, match="rmqcluster adopt"):
        rotation.is_continued(["MQ_APP1_PASS"], replace(found, survey=replace(found.survey, adopting=True)), "up", {})


@pytest.mark.parametrize(
    "step", [Step(StepKind.INSTALL, (POSTGRES_PASS,), ""), Step(StepKind.DEPLOY, ("servers",), "")]
)
@pytest.mark.parametrize(
    ("told", "waits"),
    [
        ({"provisioned": True}, False),
        ({"provisioned": False}, True),
        ({"provisioned": None}, True),
        ({"provisioned": None, "adopting": True}, False),
        ({"unsettled": "m2 boots"}, True),
    ],
)
def test_clients_get_new_passwords_once_the_brokers_are_known_to_have_them(step, told, waits):
    found = Observer(rotating()).observe()
    others = {key: one for key, one in asdict(found.survey).items() if key != "provisioned"}
    deployment = replace(found.deployment, intent=Intent(rotating=dict.fromkeys(CREDENTIALS, "")))
    found = replace(found, deployment=deployment, survey=survey.from_json(others | told))

    assert isinstance(moves.next_move(found, step), moves.Await) == waits


def test_the_applications_database_password_rotates_and_continues_with_postgres():
    both = [POSTGRES_PASS, "POSTGRES_APP_PASS"]
    found = Observer(Rotating()).observe()
    found = replace(found, deployment=replace(found.deployment, intent=Intent(rotating={POSTGRES_PASS: ""})))

    assert rotation.chosen(["postgres"], [COOKIE, *both], everything=False) == both
    assert rotation.is_continued(both, found, "up", {})
    with pytest.raises(OperationRefused, match="is unfinished"):
        rotation.is_continued(both[1:], found, "up", {})


class WithExternalRedis(World):
    """A member's configuration stands for its password of a Redis that accepts only "b"."""

    had_outage = True
    redis_answers = True

    def _seat(self, name):
        seat = super()._seat(name)
        return replace(seat, secrets=(REDIS_PASS,) if seat.differences else ())

    def _survey(self):
        if self.members["m1"].spec.config == "b":
            return super()._survey()
        return replace(super()._survey(), lacking="Redis cannot be read", is_refused_by_redis=self.redis_answers)

    def _replace(self, name, spec):
        self.members[name].state = "booting"
        super()._replace(name, spec)


def test_a_password_that_redis_has_revoked_is_replaced_with_consent_to_an_outage():
    world = WithExternalRedis()
    assert world.plan().steps == ()
    world.edit(config="b")
    assert [(step.kind, step.consent) for step in world.plan().steps] == [(StepKind.FULL_STOP, Consent.OUTAGE)]
    world.up()
    rotation.end_rotation(world)
    world.assert_arrived()


def test_a_redis_that_is_only_away_is_no_reason_for_an_outage():
    world = WithExternalRedis()
    world.redis_answers = False
    world.edit(config="b")
    assert {step.kind for step in world.plan().steps} == {StepKind.RESTART}
