"""How long the members' certificates last, from the announcement to the text, the JSON and the metrics."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.cluster.core.logins import AMQPS, LoginCheck, LoginOutcome
from rmqcluster.cluster.core.risks import TlsState
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import fields
from rmqcluster.operate import doctor_checks
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.status_builder import ALL, C, coordinator, status, store

EXPIRED = TlsState("only", 0, 3000, None, ("certificate",), ("certificate",))


def with_tls(of_c):
    said = coordinator(whole=frozenset(f"i-{node}" for node in ALL)).announcements
    return status(
        store(
            {node: replace(one, tls=of_c if node == C else TlsState("only", 700, 3000)) for node, one in said.items()}
        )
    )


def test_the_shortest_life_is_shown():
    found = with_tls(TlsState("both", 30, 3000))
    row = found.as_json()["members"][2]
    assert ("certificates valid 30 d" in status_text(found), found.do) == (True, ())
    assert (row["tls"], row["certificate_days"], row["ca_days"]) == ("both", 30, 3000)
    assert f'rmqcluster_member_certificate_days{{node="{C}"}} 30.0' in metrics_text(found, None, 0.0)


def test_a_public_certificate_that_is_due_for_its_usual_renewal_is_no_warning():
    report = with_tls(TlsState("only", 700, 3000, 14))
    assert ("valid 700 d, public certificate valid 14 d" in status_text(report), report.do) == (True, ())
    assert f'rmqcluster_member_public_certificate_days{{node="{C}"}} 14.0' in metrics_text(report, None, 0.0)


def test_an_earlier_release_announces_no_public_certificate():
    record = json.loads(json.dumps(asdict(store().announcements[C]), default=sorted))
    record["tls"] = {"mode": "only", "certificate_days": 7, "ca_days": 9}
    assert fields.announcement(record).tls == TlsState("only", 7, 9, None)


@pytest.mark.parametrize(
    ("of_c", "words"),
    [
        (TlsState("only", 29, 3000), "WARN the certificate of c expires in 29 days"),
        (TlsState("only", 0, None), "WARN the certificate of c has expired, or does within a day"),
        (TlsState("only", 700, 1), "WARN the CA of c expires in 1 day\n"),
        (TlsState("only", 700, 3000, 13), "WARN the public certificate of c expires in 13 days"),
    ],
)
def test_a_short_one_is_a_warning_that_holds_up_no_rollout(of_c, words):
    found = with_tls(of_c)
    assert words in status_text(found)
    assert (found.verdict, found.not_whole, found.lacking) == (Verdict.HEALTHY, "", "")


def test_doctor_warns_of_an_expiry_and_says_what_to_do():
    [finding] = doctor_checks.cluster(with_tls(TlsState("only", 700, 3000, 13)))
    assert (finding.level, finding.found) == ("warn", "the public certificate of c expires in 13 days")
    assert finding.fix == "renew the public certificate: see docs/tls.md"


def test_without_tls_nothing_is_claimed():
    found = status(store())
    assert "certificate" not in status_text(found)
    assert "_days{" not in metrics_text(found, None, 0.0)


@pytest.mark.parametrize("tls", [None, TlsState("both"), TlsState("only", 0, 5, 60), EXPIRED])
def test_it_is_read_as_it_was_announced(tls):
    said = replace(store().announcements[C], tls=tls)
    assert fields.announcement(json.loads(json.dumps(asdict(said), default=sorted))).tls == tls


def without_redis(**announced):
    announcements = store().announcements
    return status(None, reports={node: replace(announcements[node], **announced) for node in ALL})


@pytest.mark.parametrize(
    ("announced", "verdict", "subject"),
    [
        ({"tls": EXPIRED, "logins": ()}, Verdict.UNAVAILABLE, "the certificate"),
        ({"tls": replace(EXPIRED, mode="both")}, Verdict.DEGRADED, "the certificate"),
        ({"tls": replace(EXPIRED, expired=("certificate", "ca"))}, Verdict.UNAVAILABLE, "the CA"),
        (  # as an earlier release reports it
            {"tls": TlsState("only", 0, 3000), "logins": (LoginCheck(LoginOutcome.TLS_FAILED, AMQPS),)},
            Verdict.UNAVAILABLE,
            "the certificate",
        ),
    ],
)
def test_an_expiry_is_named_with_the_one_command_that_cures_it(announced, verdict, subject):
    report = without_redis(**announced)
    assert report.headline == f"{verdict.name}  certificates have expired: new TLS connections to 3 of 3 members fail."
    assert report.reasons[0].startswith(f"{subject} of ")
    [advice] = report.do
    assert advice.endswith("rmqcluster up")
    assert "Clients can publish" not in status_text(report)


def test_the_last_day_of_a_certificate_does_not_explain_a_lost_redis():
    assert without_redis(tls=replace(EXPIRED, expired=())).headline.startswith("COORDINATION LOST")
