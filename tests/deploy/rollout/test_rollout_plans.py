"""What is planned, refused and said; and what happens when a member fails."""

import sys
from dataclasses import replace

import pytest

from rmqcluster.broker.conf.failure_detector import POLL_INTERVAL
from rmqcluster.cluster.core.versions import turned_off
from rmqcluster.deploy.rollout import planner
from rmqcluster.deploy.rollout.files import file_differences
from rmqcluster.deploy.rollout.loop import NotReplicated, Rollout, Timer
from rmqcluster.deploy.rollout.model import Consent, Intent, RolloutPlan, Underway
from rmqcluster.deploy.rollout.moves import Await, next_move
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.text import LINE_MAX, LINES_MAX, plan_text
from rmqcluster.errors import ExitCode, NotRunning, OperationRefused
from tests.deploy.rollout.rollout_world import BROKEN, Killed, Spec, World


def outline(world):
    return [" ".join([step.kind, *step.names]) for step in world.plan().steps]


def test_without_a_difference_nothing_is_done():
    world = World()
    world.up()

    assert (world.plan(), world.actions, world.points) == (RolloutPlan(), [], 0)


def test_a_new_cluster_starts_all_members_at_once():
    world = World()
    world.members, world.listed, world.disks, world.services = {}, set(), {}, {}
    world.wanted_services["app"] = 1
    world.up()

    assert world.actions == [("deploy", "m1", "m2", "m3", "redis"), ("deploy", "app")]


def test_members_are_drained_and_restarted_in_turn_and_the_master_last():
    world = World()
    world.edit(config="b")
    world.up()

    assert world.actions == [(verb, name) for name in ("m2", "m3", "m1") for verb in ("drain", "deploy")]
    assert [line for line in world.said if line.startswith("step")] == [
        "step 1 of 3: drain, restart and catch up m2",
        "step 2 of 3: drain, restart and catch up m3",
        "step 3 of 3: drain, restart and catch up m1 (the master)",
    ]


def test_the_status_names_the_change_while_it_runs():
    world = World()
    world.edit(config="b")
    world.kill_at = 12
    with pytest.raises(Killed):
        world.up()

    assert world.note == "make up: config differs: step 2 of 3: drain, restart and catch up m3"


def test_ctrl_c_ends_the_note_and_says_how_to_continue():
    world = World()
    world.edit(config="b")

    def interrupt(names):
        assert world.note
        raise KeyboardInterrupt

    world.deploy = interrupt
    with pytest.raises(KeyboardInterrupt):
        world.up()
    assert not world.note
    assert world.said[-1].endswith("To continue it, type: make up")


def test_a_closed_terminal_ends_the_note_although_nothing_can_be_said():
    world = World()
    world.edit(config="b")

    def say(words):
        if words.startswith("interrupted"):
            raise OSError("Input/output error")

    world.deploy = lambda names: sys.exit(129)
    with pytest.raises(SystemExit, match="129"):
        Rollout(world, world.plan(), "make up", say, Timer(world.sleep, lambda: world.now)).run()
    assert not world.note


def test_a_restart_names_the_queues_with_one_copy():
    world = World()
    world.edit(version="4.2.5")
    observed = Observer(world).observe()

    plan = planner.plan(replace(observed, survey=replace(observed.survey, single_copies="shop mail")))

    assert plan.effects[1].endswith("while their member restarts: shop mail")


def test_an_upgrade_in_words():
    world = World(pending=["khepri_db", "rabbitmq_4.1.0"])
    world.edit(version="4.2.5")

    assert plan_text(world.plan()).splitlines() == [
        "RabbitMQ: 4.1.3 -> 4.2.5",
        "version differs",
        "",
        "  1. enable the feature flags of the running RabbitMQ: rabbitmq_4.1.0  [cannot be undone]",
        "  2. drain, restart and catch up m2",
        "  3. drain, restart and catch up m3",
        "  4. drain, restart and catch up m1 (the master)",
        "Clients of each restarted member reconnect. One member is away at a time, and so are its classic queues.",
        "Any stream restarts when its leader is moved, which interrupts its clients on all members.",
        "A member that has run RabbitMQ 4.2.5 cannot go back.",
        "Afterwards: `rmqcluster finalize` enables the new feature flags and migrates to Khepri, which 4.3 requires.",
        "",
        f"warning: {turned_off('4.2.5')}",
    ]
    assert world.actions == []


def test_new_members_come_before_the_restarts_that_only_change_the_size():
    world = World(Spec(size=1))
    world.edit(size=3)

    assert outline(world) == ["add m2", "add m3", "restart m1", "spread"]
    assert not any(step.consent for step in world.plan().steps)


def test_several_changes_come_one_kind_after_the_other():
    world = World(Spec(size=5), pending=["some_flag"])
    world.edit(size=3, version="4.2.5")
    world.services["worker"], world.wanted_services = 1, {"redis": 2, "app": 1}

    assert outline(world) == [
        *("deploy redis", "enable-flags", "restart m2", "restart m3", "restart m4", "restart m5", "restart m1"),
        *("retire m5 m4", "remove m5 m4", "deploy app", "remove worker"),
    ]


def test_the_restart_of_a_single_member_is_announced_as_an_outage():
    world = World(Spec(size=1))
    world.edit(config="b")
    plan = world.plan()

    assert [step.consent for step in plan.steps] == [Consent.OUTAGE]
    assert "No client is served" in plan.effects[0]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [("4.1.3", "4.3.6", "4.1 -> 4.2 -> 4.3"), ("4.2.5", "4.1.3", "downgrade"), ("3.10.8", "4.2.5", "3.10 -> 3.11")],
)
def test_an_unsupported_version_is_refused_with_the_path(old, new, words):
    world = World(Spec(old))
    world.edit(version=new)

    assert words in " ".join(world.plan().refusals)


def test_an_upgrade_that_cannot_be_checked_is_refused():
    world = World()
    world.edit(version="4.2.5")
    world._finalize_plan = lambda _: {"pending": None}

    assert "could not be read" in world.plan().refusals[0]


def test_a_plan_that_was_made_blind_is_checked_before_the_first_restart():
    world = World()
    world.edit(version="4.3.6")
    world.flush_redis()
    plan = world.plan()

    with pytest.raises(OperationRefused, match="skips a series"):
        world.up(plan)
    assert world.actions == []


def test_a_step_that_needs_consent_is_not_taken_unless_it_was_in_the_plan():
    world = World(pending=["some_flag"])
    world.edit(version="4.2.5")

    with pytest.raises(OperationRefused, match=r"cannot be undone\) was not in the plan"):
        world.up(RolloutPlan())
    assert world.actions == []


def test_a_classic_queue_refuses_the_scale_in_before_and_during_it():
    world = World(Spec(size=5))
    world.edit(size=3)
    plan = world.plan()
    world.classic["audit"] = "m5"

    assert world.plan().refusals == ("audit would be lost",)
    with pytest.raises(OperationRefused, match="audit would be lost"):
        world.up(plan)
    assert len(world.listed) == len(world.members) == 5


def test_members_that_were_left_out_while_the_stack_was_down_are_started_to_leave():
    world = World(Spec(size=5))
    world.members = {}
    world.edit(size=3)
    world.had_outage = True
    with pytest.raises(OperationRefused, match="was not in the plan"):
        world.up()
    world.up()

    world.assert_arrived()


def test_scaling_out_again_sets_the_old_volumes_aside():
    world = World(Spec(size=5))
    for size in (3, 5):
        world.edit(size=size)
        world.up()

    assert [one for one in world.actions if one[0] == "rejoin"] == [("rejoin", "m4"), ("rejoin", "m5")]
    world.assert_arrived()


def test_an_old_volume_is_no_failure_while_the_platform_still_starts_its_member():
    world = World()
    world.members["m3"].state = "forgotten"
    world.remember(Intent(underway={"m3": Underway(joins=True)}))
    found = Observer(world).observe()
    seats = tuple(replace(one, runs=one.name != "m3") for one in found.deployment.seats)
    found = replace(found, deployment=replace(found.deployment, seats=seats))

    assert next_move(found, planner.steps(found)[0]) == Await("m3: starting")


def test_a_forgotten_member_is_not_rejoined_unasked():
    world = World()
    world.listed.remove("m3")
    world.members["m3"].state = "forgotten"

    with pytest.raises(NotRunning, match="m3 failed: FORGOTTEN"):
        world.up()
    assert world.actions == []


@pytest.mark.parametrize("crashes", [False, True], ids=["the cluster tells", "the platform tells"])
def test_a_configuration_that_fails_is_rolled_back_on_that_member(crashes):
    world = World()
    world.edit(config=BROKEN)
    world.members["m2"].crashes = crashes

    with pytest.raises(NotRunning, match=r"(?s)m2 failed: broker configuration: no.*rolled back, and serves again"):
        world.up()
    assert world.actions == [("drain", "m2"), ("deploy", "m2"), ("roll back", "m2")]
    assert (world.stored, world.note) == ("", "")
    assert crashes or "  m2: broker configuration: no" in world.said


def test_a_member_that_fails_on_a_newer_version_is_not_rolled_back_and_the_fix_continues():
    world = World()
    world.edit(config=BROKEN, version="4.2.5")
    with pytest.raises(NotRunning, match="m2 is left as it is"):
        world.up()
    assert world.restarted == ["m2"]

    world.edit(config="a")
    world.up()
    world.assert_arrived()


def test_members_that_are_all_down_get_the_new_description_together():
    world = World(Spec(config=BROKEN))
    world.had_outage = True
    for one in world.members.values():
        one.state, one.crashes = "failed", True
    world.edit(config="a")
    world.up()

    assert world.actions == [("deploy", "m1", "m2", "m3")]


def test_nothing_is_restarted_while_another_member_is_behind():
    world = World()
    world.edit(config="b")
    world.members["m3"].caught_up = False
    world._advance = lambda name, one: None

    with pytest.raises(NotReplicated, match=r"m3 is behind\. Nothing further was changed") as raised:
        world.up()
    assert (world.actions, raised.value.exit_code) == ([], ExitCode.DEGRADED)
    assert world.said.count("  m3 is behind") == 1


def test_a_cluster_that_cannot_be_asked_is_not_taken_for_down():
    world = World()
    world.edit(config="b")
    world.silent_until = 10_000

    with pytest.raises(NotReplicated, match="nobody answers"):
        world.up()
    assert world.actions == []


def test_a_queue_with_two_replicas_does_not_block_a_restart():
    world = World()
    world.edit(config="b")
    world.undrainable = True
    world.up()

    world.assert_arrived()
    assert any("these queues pause" in line for line in world.said)


def test_a_deployment_that_does_not_stick_is_not_repeated_for_ever():
    world = World()
    world.edit(config="b")
    replacing = world._replace
    world._replace = lambda name, spec: replacing(name, replace(spec, config="a"))

    with pytest.raises(OperationRefused, match="m2 differs again"):
        world.up()


def test_the_intent_survives_as_text():
    intent = Intent({"m1": "r"}, {"m2": Underway("r", "i", "s", True, True)}, spread=True)

    assert Intent.from_text(intent.as_text()) == intent
    assert [Intent.from_text(text) for text in ("", "[]", '{"underway": 1}')] == [Intent()] * 3


def test_many_differences_are_cut():
    lines = plan_text(RolloutPlan(differences=("x" * 500,) * 100)).splitlines()

    assert (len(lines), max(map(len, lines))) == (LINES_MAX + 1, LINE_MAX)


@pytest.mark.parametrize(
    ("name", "before", "after", "expected"),
    [
        ("rabbitmq.conf", b"heartbeat = 60\n", b"heartbeat=30\r\n", ["heartbeat 60 -> 30"]),
        ("rabbitmq.conf", b"a = 1\n", b"# a = 1\nb = 2", ["a 1 -> not set", "b not set -> 2"]),
        ("rabbitmq.conf", b"default_pass = one", b"default_pass = two", ["default_pass changed"]),
        ("a.conf", b"", f"{POLL_INTERVAL} = 5000".encode(), [f"{POLL_INTERVAL} 1000 (rmqcluster's default) -> 5000"]),
        ("a.conf", b"collect_statistics = none", b"", ["collect_statistics none -> rmqcluster's default"]),
        ("rabbitmq.conf", b"# one", b"# two", ["changed"]),
        ("rabbitmq.conf", b"a = 1", "a = 2\na = '3'".encode("utf-8-sig"), ["a 1 -> 3"]),
        ("rabbitmq.conf", b"", b"pass = '''\nsecret==\n", ["changed"]),
        ("enabled_plugins", b"[a].", b"[a,'b-c'].", ["b-c enabled"]),
        ("enabled_plugins", b"[a,b].", b"% c\n[b,d].", ["d enabled", "a disabled"]),
        ("definitions.json", b"{}", b"{ }", ["changed"]),
        ("own.conf", None, b"", ["added"]),
    ],
)
def test_what_changed_in_a_file(name, before, after, expected):
    assert file_differences(name, before, after) == [f"{name}: {line}" for line in expected]


def test_the_end_of_a_rollout_names_members_that_choose_no_queue_types():
    class Lacking(World):
        def _survey(self):
            return replace(super()._survey(), no_type_choice="WARN m2 chooses no types")

    world = Lacking()
    world.up()

    assert world.said[-1].startswith("  WARN m2 chooses no types. See: ")
