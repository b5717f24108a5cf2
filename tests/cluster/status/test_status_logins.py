"""The verdict counts a member only if clients can log in to it."""

import pytest

from rmqcluster.cluster.core.logins import AMQPS, FAILURES, NOT_CHECKED_YET, UNANSWERED, LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.text import health_text, status_text
from rmqcluster.deploy.rollout.survey import survey_of
from rmqcluster.operate import doctor_brokers, doctor_checks
from tests.support.builders.status_builder import ALL, A, B, C, said, status, store

ACCEPTED = (LoginCheck(LoginOutcome.ACCEPTED),)


def everywhere(checks):
    return store({node: said(node, logins=checks) for node in ALL})


def on_c(checks, **changes):
    return store({A: said(A, logins=ACCEPTED), B: said(B, logins=ACCEPTED), C: said(C, logins=checks, **changes)})


@pytest.mark.parametrize("outcome", sorted(FAILURES - UNANSWERED))
def test_a_cluster_that_refuses_everybody_is_unavailable_and_doctor_fails(outcome):
    result = status(everywhere((LoginCheck(outcome),)))
    assert result.headline == "UNAVAILABLE  0 of 3 members serve: 3 run, and refuse new clients."
    assert result.verdict is Verdict.UNAVAILABLE
    assert len(result.reasons) == 1
    assert "in rabbitmq.conf" in result.do[0]
    assert "RMQCLUSTER_LOGIN_CHECK_SECONDS=0" in result.do[0]
    assert [finding.level for finding in doctor_checks.cluster(result)] == ["wrong"]


def test_logins_that_hang_point_to_the_backend_and_to_no_restart():
    result = status(everywhere((LoginCheck(LoginOutcome.HANGS),)))
    assert result.headline == "DEGRADED  new logins hang on 3 of 3 members; connected clients stay connected."
    assert "authentication backend" in result.do[0]
    assert "restart" not in status_text(result)


def test_one_member_that_refuses_is_not_counted():
    result = status(on_c((LoginCheck(LoginOutcome.DROPPED),)))
    assert result.headline == "DEGRADED  2 of 3 members serve, clients OK via a b."
    assert "c: running, but new clients cannot log in" in health_text(result, "healthy")


@pytest.mark.parametrize(
    ("checks", "claim"),
    [
        ((LoginCheck(LoginOutcome.APPLICATION_DENIED),), "run. Not known: whether logins work"),
        ((*ACCEPTED, LoginCheck(LoginOutcome.TLS_FAILED, AMQPS)), "serve"),
    ],
)
def test_a_member_that_some_clients_can_use_is_counted_and_degrades(checks, claim):
    assert status(everywhere(checks)).headline == f"DEGRADED  3 of 3 members {claim}."
    assert not status(everywhere(checks)).claims.is_unaffected


@pytest.mark.parametrize("outcome", ["full", "no-account", "needs-certificate", "no-passwords", "unknown", "later"])
def test_what_could_not_be_tested_is_said_and_degrades_nothing(outcome):
    result = status(everywhere((LoginCheck(outcome),)))
    assert result.verdict is Verdict.HEALTHY
    assert any(LoginCheck(outcome).finding in note for note in result.notes)
    assert [finding.level for finding in doctor_brokers.logins(result)] == ["unknown"]


@pytest.mark.parametrize("checks", [None, NOT_CHECKED_YET, ACCEPTED])
def test_an_earlier_release_and_a_first_check_add_no_line(checks):
    assert status_text(status(everywhere(checks))).splitlines()[1:] == status_text(status(store())).splitlines()[1:]


def test_a_drained_member_is_not_blamed_for_its_closed_listener():
    result = status(on_c((LoginCheck(LoginOutcome.CLOSED),), drained=True))
    assert result.reasons == status(on_c(None, drained=True)).reasons


def test_a_rollout_may_restart_members_that_refuse():
    refusing, accepting = (
        survey_of(Sources(Policy(heartbeat_seconds=5, ttl_seconds=15), everywhere(checks)))
        for checks in ((LoginCheck(LoginOutcome.DENIED),), ACCEPTED)
    )
    assert (refusing.lacking, refusing.unsettled) == (accepting.lacking, accepting.unsettled)
    assert refusing.member(A).serves
    assert refusing.member(A).logins[0].has_failed
