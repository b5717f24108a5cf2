"""Going back to old copies of disks: what is offered, what is requested, and the order in which it is done."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.control import plans
from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.generations import NEW_DISK_STEP
from rmqcluster.cluster.core.model import DiskKind
from rmqcluster.cluster.core.operations import OperationKind
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    DOWN,
    ID,
    KNOWS_ALL,
    STARTING,
    A,
    B,
    C,
    observe,
    operation,
    says,
    stored,
)

HINTS = dict.fromkeys(ALL, 50)
COPY = replace(KNOWS_ALL, generation=5)
HELD = "OLD DISK. DO: rmqcluster accept"


def disk_of(node, generation, **changes):
    return says(node, **{"disk": DiskKind.DATA, "cluster_id": ID, "listed": ALL, "generation": generation, **changes})


OLD_A, OLD_B = (disk_of(node, 5, held=HELD) for node in (A, B))
NEWER = disk_of(C, 50, broker=STARTING, generations=((A, 50), (B, 50)))
FENCED = replace(NEWER, broker=DOWN, disk=DiskKind.AMNESIC)


def during(*heard, subject=A, lost=C, disk=COPY, fenced=True):
    asked = operation(OperationKind.ACCEPT, subject, lost=frozenset({lost}))
    store = stored(*heard, generations=HINTS, operation=asked)
    return observe(disk, store=store, handled=frozenset({asked.id} if fenced else ()))


@pytest.mark.parametrize("subject", [A, B])
def test_224_every_copy_fences_the_newer_disk_first(subject):
    decision = fires(224, during(OLD_B, subject=subject, fenced=False), act.GiveUpDisks)

    assert decision.actions[0].generations == ((C, 50 + NEW_DISK_STEP),)


def test_224_is_neither_for_the_given_up_disk_nor_for_a_replayed_record():
    fires(280, during(subject=B, lost=A, fenced=False))
    fires(340, during(NEWER, subject=B, disk=replace(COPY, generation=50), fenced=False), act.StartBroker)


@pytest.mark.parametrize("newer", [NEWER, replace(NEWER, broker=DOWN), replace(FENCED, broker=STARTING)])
def test_226_waits_until_the_newer_disk_is_down_and_stays_down(newer):
    assert C in fires(226, during(OLD_B, newer, subject=B)).reason


def test_228_the_subject_ends_the_operation_after_the_other_copies():
    fires(228, during(OLD_B, FENCED, subject=B), act.RaiseGeneration)
    fires(226, during(OLD_B, FENCED))
    decision = fires(228, during(disk_of(B, 51), FENCED), act.RaiseGeneration, act.EndOperation)

    assert decision.actions[0].generation == 50 + NEW_DISK_STEP


@pytest.mark.parametrize(
    ("heard", "named", "lost"),
    [
        ((OLD_B, NEWER), ("c",), {C}),
        ((OLD_B,), (), {C}),
        ((disk_of(B, 50),), (), {C}),  # b left before the copy was made
        ((NEWER,), (), None),  # the newer disk is needed for a majority
        ((disk_of(B, 50), NEWER), (), None),
        ((), (), None),
    ],
)
def test_accept_gives_up_the_disks_that_the_copies_would_outvote(heard, named, lost):
    plan = plans.accept(stored(OLD_A, *heard, generations=HINTS), "a", named)

    assert (plan.refusal, plan.request.lost) == (None, lost)


@pytest.mark.parametrize(
    ("heard", "named", "words"),
    [
        ((OLD_B, NEWER), (), f"--lost {C}"),
        ((OLD_B,), ("b",), f"--lost {C}"),
        ((NEWER,), ("c",), "start all restored members"),
    ],
)
def test_accept_refuses_unless_the_right_disks_are_named(heard, named, words):
    assert words in plans.accept(stored(OLD_A, *heard, generations=HINTS), "a", named).refusal
