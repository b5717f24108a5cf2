"""On a RabbitMQ that is too old or too new, `status`, `doctor` and a notification say what is off."""

import json
from dataclasses import asdict

import pytest

from rmqcluster.backups.reading.connection import require_series
from rmqcluster.cluster.core.risks import RiskKind
from rmqcluster.cluster.core.versions import NEWEST, can_run_janitor
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import fields
from rmqcluster.errors import OperationRefused
from rmqcluster.operate import doctor_checks
from tests.support.builders.status_builder import A, B, C, said, status, store

KNOWN = f"{NEWEST[0]}.{NEWEST[1]}.9"
NEWER = f"{NEWEST[0]}.{NEWEST[1] + 1}.0"


def status_on(*versions, accepted=None):
    members = zip((A, B, C), versions, strict=True)
    return status(store({node: said(node, version=version, accepted_rabbitmq=accepted) for node, version in members}))


@pytest.mark.parametrize("versions", [(NEWER, NEWER, NEWER), (KNOWN, KNOWN, NEWER)])
def test_what_is_off_is_a_warning_and_degrades_nothing(versions):
    reading = status_on(*versions)
    [(warning, remedy)] = reading.warning_notes
    [finding] = [finding for finding in doctor_checks.cluster(reading) if finding.level is not doctor_checks.Level.OK]

    assert not can_run_janitor(NEWER)
    assert reading.verdict is Verdict.HEALTHY
    assert "OFF: removing a lost member's temporary queues" in warning
    assert warning.endswith("converting queues")
    assert warning in status_text(reading)
    assert (finding.level, f"WARN {finding.found}", finding.fix) == (doctor_checks.Level.WARN, warning, remedy)


def test_the_warning_names_backups_of_messages_from_the_first_series_that_refuses_them():
    require_series(KNOWN)
    with pytest.raises(OperationRefused):
        require_series(NEWER)
    [(warning, _)] = status_on(NEWER, NEWER, NEWER).warning_notes

    assert "backing up and restoring messages" in warning


@pytest.mark.parametrize("version", [KNOWN, "4.3.3", "tanzu+nightly", None])
def test_no_other_version_is_warned_of(version):
    assert status_on(version, version, version).warning_notes == ()


@pytest.mark.parametrize("accepted", [None, "4.2"])
def test_an_old_version_is_a_risk_that_says_what_is_off_and_how_to_accept_it(accepted):
    reading = status_on("4.0.5", "4.0.5", "4.0.5", accepted=accepted)
    [(warning, remedy)] = reading.warning_notes

    assert reading.verdict is Verdict.HEALTHY
    assert warning == f"WARN {reading.risks[RiskKind.VERSION].text}"
    assert warning.startswith("WARN RabbitMQ 4.0.5 is older than 4.3.3")
    assert warning.endswith("backing up and restoring messages, replaying consumed messages")
    assert "RMQCLUSTER_ACCEPTED_RABBITMQ=4.0" in remedy


@pytest.mark.parametrize(("version", "accepted"), [("4.2.5", "4.2"), ("4.5.0", "4.5")])
def test_accepting_the_series_ends_the_risk(version, accepted):
    reading = status_on(version, version, version, accepted=accepted)

    assert (reading.warning_notes, reading.risks[RiskKind.VERSION]) == ((), None)


def test_during_an_upgrade_the_least_protected_version_is_named():
    assert "RabbitMQ 4.1.3" in status_on("4.2.5", "4.1.3", "4.2.5").risks[RiskKind.VERSION].text


def test_there_is_no_all_clear_while_a_version_is_unknown():
    assert RiskKind.VERSION not in status_on(KNOWN, KNOWN, None).risks
    assert status_on(KNOWN, KNOWN, KNOWN).risks[RiskKind.VERSION] is None


@pytest.mark.parametrize("accepted", [None, "4.2"])
def test_what_a_member_accepts_passes_through_redis(accepted):
    sent = json.dumps(asdict(said(A, accepted_rabbitmq=accepted)), default=sorted)

    assert fields.announcement(json.loads(sent)).accepted_rabbitmq == accepted
