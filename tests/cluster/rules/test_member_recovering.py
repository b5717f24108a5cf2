"""One member goes on alone: only at an operator's word, and never beside anybody who lives."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.disk import Damage
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Marker, Silence, Stage, View
from rmqcluster.cluster.core.operations import OperationKind, recovered_id
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    AMNESIC,
    DATA,
    DOWN,
    GIVEN_UP,
    ID,
    KNOWS_ALL,
    NOW,
    READY,
    SILENT,
    STARTING,
    TOGETHER,
    A,
    B,
    C,
    broker,
    observe,
    operation,
    recovering,
    says,
    stored,
)
from tests.support.builders.unknowns import ignorance


def test_105_goes_on_alone_once() -> None:
    """105: a request that came back with an old copy of Redis was carried out: the cluster has the id that it gave."""
    asked = operation(OperationKind.RECOVER, consent=True)
    recovered = replace(DATA, marker=Marker(recovered_id(asked), Stage.MEMBER, 1, members=(A,)))

    fires(105, observe(recovered, store=stored(operation=asked), broker=broker(READY)), act.EndOperation)


OBJECTIONS = {
    "a peer serves": {"peer_views": {B: View(frozenset({B, C}), frozenset({B, C}))}, "silence": None},
    "its own broker serves": {"view": TOGETHER, "silence": None},
    "one answers": {"silence": Silence(frozenset({B, C}), NOW, NOW, (f"{B} answers at b:15680",))},
    "one boots": {"store": stored(says(B, disk=DiskKind.DATA, broker=STARTING), operation=GIVEN_UP), "silence": None},
    "one has joined since": {
        "store": stored(says("rabbit@d", disk=DiskKind.DATA, broker=STARTING, cluster_id=ID), operation=GIVEN_UP),
        "silence": None,
    },
    "one was not named": {"store": stored(operation=replace(GIVEN_UP, lost=frozenset({B})))},
    "nobody was named": {"store": stored(operation=replace(GIVEN_UP, lost=None))},
    "nobody knows the members": {"disk": DATA, "view": None},
    "nobody is there to be lost": {
        "record": replace(GIVEN_UP, lost=frozenset()),
        "disk": replace(DATA, marker=Marker(ID, Stage.MEMBER, 1, members=(A,))),
        "view": None,
        "silence": None,
    },
    "nobody accepted the loss": {"record": replace(GIVEN_UP, consent=False)},
    "it has nothing to go on with": {"disk": AMNESIC},
}


@pytest.mark.parametrize("changes", OBJECTIONS.values(), ids=OBJECTIONS)
@pytest.mark.parametrize(("phase", "done"), [(STARTING, []), (STARTING, ["op-1"]), (READY, ["op-1", "op-1/2"])])
def test_141_refuses_beside_whoever_lives(phase: BrokerPhase, done: list[str], changes: dict[str, Any]) -> None:
    """141: before each step, one sign of life ends it, with the words of who gave it (S1, S14)."""
    fires(141, recovering(phase, *done, **changes), act.EndOperation)


@pytest.mark.parametrize(
    "silence",
    [None, replace(SILENT, since=NOW - 59.0), replace(SILENT, at=NOW - 9.0), replace(SILENT, asked=frozenset({B}))],
    ids=["not asked", "not for a minute", "not just now", "not all"],
)
@pytest.mark.parametrize(("phase", "done"), [(DOWN, []), (STARTING, ["op-1"]), (READY, ["op-1", "op-1/2"])])
def test_142_waits_until_silence_is_known(phase: BrokerPhase, done: list[str], silence: Silence | None) -> None:
    """142: who was not heard is not known to be gone: each step waits for a minute of direct questions (S14)."""
    assert "rabbit@b, rabbit@c" in fires(142, recovering(phase, *done, silence=silence)).reason


def test_142_waits_for_the_word_of_its_own_broker() -> None:
    """142: a broker that runs and does not say whom it sees may see them all."""
    fires(142, recovering(READY, "op-1", "op-1/2", view=None))


def test_143_boots_again_to_go_on_alone() -> None:
    """143: a broker that waits for its majority, or lost it while it ran, is booted again."""
    fires(143, recovering(STARTING), act.KillBroker)
    fires(143, recovering(READY), act.KillBroker)


def test_143_takes_a_blank_disk_for_a_lost_one() -> None:
    """143: a member whose supervisor says that its data is gone needs no silent supervisor."""
    fires(
        143,
        recovering(STARTING, store=stored(says(B), says(C, disk=DiskKind.AMNESIC), operation=GIVEN_UP)),
        act.KillBroker,
    )


def test_144_prepares_the_boot() -> None:
    """144: while the broker is down."""
    assert fires(144, recovering(DOWN), act.Perform).actions[0].part == 1  # type: ignore[attr-defined]
    fires(340, recovering(DOWN, "op-1"), act.StartBroker)


def test_145_one_long_act_at_a_time() -> None:
    """145: nothing boots while the step runs."""
    fires(145, recovering(DOWN, busy="recover"))


def test_146_releases_the_waiting_broker() -> None:
    """146: once, and again a second after it failed: the broker may not be far enough yet."""
    assert fires(146, recovering(STARTING, "op-1"), act.Perform).actions[0].part == 2  # type: ignore[attr-defined]
    fires(610, recovering(STARTING, "op-1", act_failed_at=NOW - 0.5))


def test_148_settles_once_it_serves() -> None:
    """148: the others are forgotten when the broker is up."""
    done = fires(148, recovering(READY, "op-1", "op-1/2"), act.Perform)

    assert done.actions[0].part == 3  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("changes", "evidence"),
    [
        (
            {"disk": replace(KNOWS_ALL, generation=5), "store": stored(operation=GIVEN_UP, generations={A: 90})},
            ("disk.generation", f"store.generations.{A}"),
        ),
        ({"disk": replace(KNOWS_ALL, damage=Damage("a log is too short", "it is suspect"))}, ("disk.damage",)),
    ],
    ids=["an old copy", "damaged"],
)
def test_141_refuses_for_a_disk_that_is_held(changes, evidence):
    """Its record would keep the operator from accepting that disk.

    Only a lack of the evidence itself lets the recovery go on. That is the state of a sound disk after a loss of Redis.
    """
    o = recovering(DOWN, **changes)

    (refusal,) = decide(MEMBER_RULES, o).actions

    assert refusal.outcome == "refused"
    assert "accepted first" in refusal.text
    assert [case for case in ignorance(MEMBER_RULES, o) if not any(name in case for name in evidence)] == []


def test_145_prepares_no_boot_before_the_files_are_checked():
    fires(145, recovering(DOWN, files=None))
