"""The seconds in which a dead member's last report is still in Redis, and the advice of a demo's member."""

from dataclasses import replace

import pytest

from rmqcluster.base.commands import Shell
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core.model import Policy, View
from rmqcluster.cluster.status.demo_advice import with_start_commands
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.ratings import rating
from rmqcluster.cluster.status.summary import summarise
from tests.support.builders.status_builder import A, B, C, said, status, store, view

ONE, TWO, THREE = NODES = [f"rmq{number}@localhost" for number in (1, 2, 3)]
ON_DEMO = Sources(Policy(), operator_shell=Shell(option="--demo", hosting=Hosting.DEMO))
WITHOUT_THREE = {node: said(node, View(frozenset(NODES), frozenset({ONE, TWO}))) for node in (ONE, TWO)}


@pytest.mark.parametrize(("seen_by_b", "serving"), [((A, B, C), (B,)), ((A, B), (A, B))])
def test_a_last_word_earns_no_claim_and_causes_no_advice(seen_by_b, serving):
    found = status(store({A: said(A, view(A, B)), B: said(B, view(*seen_by_b)), C: said(C)}))

    assert (found.verdict, found.claims.serving, found.do) == (Verdict.DEGRADED, serving, ())
    assert rating(found.members[2], found) is Verdict.UNKNOWN


def test_the_survivor_of_two_deaths_claims_nothing():
    found = status(store({A: said(A, view(A)), B: said(B), C: said(C)}))

    assert (found.claims.serving, found.do) == ((), ())


def test_a_member_of_the_demo_advises_the_command_that_starts_a_silent_one():
    found = summarise(with_start_commands(replace(ON_DEMO, store=store(WITHOUT_THREE))))

    assert found.do[0] == f"start {THREE}: rmqcluster --demo start 3"
    assert "host or container" not in str(found.do)


def test_without_redis_it_advises_the_command_that_starts_everything_once():
    found = summarise(with_start_commands(replace(ON_DEMO, reports={ONE: WITHOUT_THREE[ONE]}, store_unreachable=True)))

    assert found.do == ("Redis: start it: rmqcluster --demo up",)


def test_a_member_that_boots_is_not_to_be_started():
    booting = WITHOUT_THREE | {THREE: replace(said(THREE), view=None)}

    assert with_start_commands(replace(ON_DEMO, store=store(booting))).start_commands == {}
