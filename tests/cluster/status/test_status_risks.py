"""When certificates and backups are worth a warning, and when that is unknown."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.cluster.core.risks import BackupFacts, RiskKind, TlsState, is_near_end
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store import fields
from rmqcluster.operate import doctor_checks, status_sources
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.status_builder import ALL, C, coordinator, status

HOUR = 3600
NOW = 1_800_000_000
PUBLIC = RiskKind.PUBLIC_CERTIFICATE


def announcing(**said_by_all):
    view = coordinator(whole=frozenset(f"i-{node}" for node in ALL))
    as_sent = {
        node: json.dumps(asdict(replace(said, **said_by_all)), default=sorted)
        for node, said in view.announcements.items()
    }
    announcements = {node: fields.announcement(json.loads(text)) for node, text in as_sent.items()}
    return replace(view, announcements=announcements, written=dict.fromkeys(ALL, NOW))


@pytest.mark.parametrize(
    ("kind", "lifetime_days", "warning_hours"),
    [(PUBLIC, 6, 36), (PUBLIC, 45, 270), (PUBLIC, 90, 336), (RiskKind.CERTIFICATE, 1, 6), (RiskKind.CA, 3650, 720)],
)
def test_the_threshold_fits_the_lifetime(kind, lifetime_days, warning_hours):
    validity = (NOW - lifetime_days * 24 * HOUR, NOW)
    begins_at = NOW - warning_hours * HOUR
    assert [is_near_end(kind, *validity, now) for now in (begins_at, begins_at + 1, NOW + 1)] == [False, True, True]


@pytest.mark.parametrize("expiring", [(), ("public_certificate",)])
def test_every_reader_follows_the_member_that_knows_the_lifetime(expiring):
    tls = TlsState("only", 5, 3000, 1, expiring)
    report = status(announcing(tls=tls))
    assert tuple(kind for kind, risk in report.risks.items() if risk) == expiring
    assert len(list(doctor_checks.cluster(report))) == len(expiring)
    assert f'_expiring{{kind="{PUBLIC}",node="{C}"}} {len(expiring)}.0' in metrics_text(report, None, 0.0)
    assert status_sources._report(C, json.loads(json.dumps(report.as_json()))).tls == tls


@pytest.mark.parametrize(("days", "reminder_days"), [(7, 7), (6, 1), (0, 1)])
def test_reminders_are_daily_in_the_last_week(days, reminder_days):
    assert status(announcing(tls=TlsState("only", 700, days))).risks[RiskKind.CA].reminder_days == reminder_days


def test_an_absent_member_or_an_unreadable_file_is_no_renewal():
    view = announcing(tls=TlsState("only", 700, 3000, None, ()))
    assert status(view).risks == dict.fromkeys((RiskKind.CERTIFICATE, RiskKind.CA, PUBLIC, RiskKind.VERSION))
    del view.announcements[C]
    assert status(view).risks == {}
    assert status(announcing(tls=TlsState("only"))).risks == {RiskKind.VERSION: None}


@pytest.mark.parametrize(
    ("age_hours", "overdue_hours", "reminder_days"),
    [(26, 26, None), (27, 26, 1), (200, 26, 7), (168, 170, None), (9999, 0, None), (-5, 26, None)],
)
def test_an_overdue_backup_is_a_warning_that_degrades_nothing(age_hours, overdue_hours, reminder_days):
    report = status(announcing(backups=BackupFacts(NOW - age_hours * HOUR, overdue_hours=overdue_hours)))
    risk = report.risks[RiskKind.BACKUP]
    assert (report.verdict, risk and risk.reminder_days) == (Verdict.HEALTHY, reminder_days)
    assert [finding.level for finding in doctor_checks.cluster(report)] == ["warn"] * bool(reminder_days) + ["ok"]
