"""Only a broker that answers is counted as serving, and a member that is away comes with what starts it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import ChangeNote, Policy
from rmqcluster.cluster.core.records import Past
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.text import health_text, status_text
from rmqcluster.deploy.rollout.survey import survey_of
from rmqcluster.operate.status_sources import _report
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.status_builder import ALL, A, B, C, said, status, store, without_c

START = {C: "rmqcluster --demo start 3"}


def all_silent(answers):
    return store({node: said(node, view=None, mutual=None, state="unproven", answers=answers) for node in ALL})


@pytest.mark.parametrize("asked_directly", [False, True])
def test_three_frozen_brokers_are_unavailable(asked_directly):
    frozen = status(all_silent(False))
    if asked_directly:
        frozen = status(None, reports={node: _report(node, frozen.as_json()) for node in ALL})

    assert (frozen.verdict, frozen.exit_code) == (Verdict.UNAVAILABLE, 2)
    assert frozen.headline.startswith("UNAVAILABLE  0 of 3 serve; no answer from the broker of ")
    assert status_text(frozen).count("UNRESPONSIVE") == 3
    assert health_text(frozen, "healthy").count(": unresponsive") == 3
    assert 'rmqcluster_verdict{verdict="unavailable"} 1' in metrics_text(frozen, None, 0.0)


def test_brokers_of_which_nobody_says_whether_they_answer_are_unknown():
    assert status(all_silent(None)).verdict is Verdict.UNKNOWN


def test_supervisors_that_are_asked_directly_vouch_for_their_brokers():
    document = status(store()).as_json()
    reported = status(None, reports={node: _report(node, document) for node in ALL})

    assert [member.serves for member in reported.members] == [True] * 3
    assert "UNRESPONSIVE" not in status_text(reported)


def test_a_rollout_does_not_take_brokers_for_down_that_may_all_be_overloaded():
    survey = survey_of(Sources(Policy(ttl_seconds=15), all_silent(False)))

    assert [survey.member(node).serves for node in (A, B, C)] == [None] * 3
    assert survey.lacking


@pytest.mark.parametrize("reading", [store(), without_c()], ids=["just now", "noticed"])
@pytest.mark.parametrize("change", [None, ChangeNote("restart", A)])
def test_a_member_that_does_not_run_is_named_with_its_command(reading, change):
    found = status(replace(reading, change=change), start_commands=START)

    assert found.verdict is Verdict.DEGRADED
    assert found.do[0] == f"start {C}: rmqcluster --demo start 3"
    assert "host or container" not in status_text(found)


@pytest.mark.parametrize(("seconds", "is_lost"), [(5.0, False), (90.0, True)])
def test_a_change_excuses_the_absence_of_its_member_only_for_a_minute(seconds, is_lost):
    found = status(without_c(change=ChangeNote("restart", C)), past=Past(lost_seconds={C: seconds}))

    assert (f"{C} LOST" in status_text(found), bool(found.do)) == (is_lost, is_lost)
