"""What a plan says about plugins that it disables, and about their data during an upgrade."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.rollout.files import plugin_change
from tests.deploy.rollout.rollout_world import World

KEEPER = {"name": "keeper", "brought_by": ["keeper", "keeper_ui"], "exchanges": {}, "holds_data": False}
TABLES = [{"node": "rabbit@m1", "table": "kept", "rows": 50}]


def plan(world, before=b"[].", after=b"[].", **reported):
    """With this edit of enabled_plugins, and these further fields in the answer of `finalize --plan`."""
    observe, invoke = world.observe, world.invoke

    def edited():
        deployment, change = observe(), plugin_change(before, after)
        return replace(deployment, seats=tuple(replace(seat, plugins=change) for seat in deployment.seats))

    def answered(arguments, seconds):
        said = invoke(arguments, seconds)
        if arguments[0] != "finalize":
            return said
        return Completed(0, json.dumps(json.loads(said.out) | reported).encode(), b"")

    world.observe, world.invoke = edited, answered
    return world.plan()


@pytest.mark.parametrize("before", [b"[keeper].", b"[keeper_ui]."])
@pytest.mark.parametrize(
    ("use", "words"),
    [({"holds_data": True}, "would be lost"), ({"exchanges": {"x-keeper": 2}}, "2 of the type x-keeper")],
)
def test_a_plugin_in_use_is_not_disabled(before, use, words):
    [refusal] = plan(World(), before, plugins=[KEEPER | use]).refusals

    assert words in refusal


@pytest.mark.parametrize(
    ("before", "after"), [(b"[keeper,keeper_ui].", b"[keeper_ui]."), (b"[keeper,x].", b"[keeper].")]
)
def test_a_plugin_that_keeps_running_is_no_obstacle(before, after):
    found = plan(World(), before, after, plugins=[KEEPER | {"holds_data": True}])

    assert (found.refusals, found.warnings) == ((), ())


def test_an_unknown_use_is_named():
    found = plan(World(), b"[keeper].", plugins=None)

    assert (found.refusals, ["depend on keeper" in words for words in found.warnings]) == ((), [True])


def test_an_upgrade_does_not_advise_a_move_to_khepri_that_would_lose_data():
    world = World(pending=["khepri_db"])
    world.edit(version="4.2.5")

    assert "`rmqcluster finalize --keep-mnesia`" in plan(world, unmigrated=TABLES).afterwards[-1]


def test_an_upgrade_that_requires_khepri_names_the_data_first_and_what_cannot_be_checked():
    world = World(pending=["khepri_db"])
    world.edit(version="4.2.5")
    world.up()
    world.edit(version="4.3.6")
    found = plan(world, unmigrated=TABLES)

    assert ["stop the publishers" in found.refusals[0], "requires Khepri" in found.refusals[1]] == [True, True]
    assert any("global QoS" in words for words in found.warnings)


@pytest.mark.parametrize(("at", "words"), [(1, "newest backup with messages is"), (0, "No backup has the messages")])
def test_an_upgrade_mentions_the_newest_backup_with_messages(at, words):
    world = World()
    world.edit(version="4.2.5")

    assert words in plan(world, messages_backup_at=at).afterwards[0]
