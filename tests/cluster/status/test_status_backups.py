"""What the status, the metrics and notifications say about backups and restore points."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.points import Gap, GapKind, LastPoint, Obstacle, ObstacleKind, PointCopy, PointsRecord
from rmqcluster.cluster.core.replay_log import ReplayLogState
from rmqcluster.cluster.core.risks import BackupFacts, RiskKind
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.store import backup_records, codec, fields
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.notify import messages
from tests.support.builders.status_builder import ALL, coordinator, status

NOW = 1_800_000_000
DAY = 86400
COOKIE = Secret("cookie")
CLASSIC = Gap(GapKind.CLASSIC, "/ mail", 1, 12)
TASKS = Gap(GapKind.TASKS, "PostgreSQL is away")


def record(age=40, gaps=(), is_local=False, **changes):
    last = LastPoint(7, NOW - age, "host1" if is_local else "s3://vault/shop", is_local, gaps)
    return replace(PointsRecord("host1", "i-1", 60, NOW - 10, NOW - 9 * DAY, last, last.at, last.at), **changes)


def local(*reports, is_local=True, is_offered=True, **changes):
    """Return the record after these reports of copies, each with the age that it has now."""
    said = record(is_local=is_local, **changes)
    for age, copy in reports:
        said = said.with_copy(is_offered, copy, NOW - age)
    return said


def report(points=None, inspected_seconds=0, notifies=True, hosts=ALL, replay_logs=(None,) * 3, **manual):
    """Return the status of a healthy cluster, whose announcements have passed through their format in Redis."""
    view = coordinator(whole=frozenset(f"i-{node}" for node in ALL))
    backups = BackupFacts(points=points, overdue_hours=26, **manual)
    changes = {"backups": backups, "notifies": notifies, "inspected_seconds": inspected_seconds}
    texts = {
        node: codec.sign("k", replace(said, host=host, replay_log=replay_log, **changes), None, COOKIE)
        for (node, said), host, replay_log in zip(view.announcements.items(), hosts, replay_logs, strict=True)
    }
    announcements = {node: codec.unsigned(text, fields.announcement) for node, text in texts.items()}
    return status(replace(view, announcements=announcements, written=dict.fromkeys(ALL, NOW)))


def open_risks(reading):
    return {kind: risk.text for kind, risk in reading.risks.items() if risk}


@pytest.mark.parametrize(
    ("reading", "line"),
    [
        (report(), "no backup exists: see docs/backup.md"),
        (report(notifies=False), "notifications have no receiver: set RMQCLUSTER_NOTIFY_URL"),
        (report(at=NOW - 90), "last backup 1m30s ago; no backup has all messages"),
        (
            report(at=NOW - 5, messages_at=NOW - 5, gap=replace(CLASSIC, detail="")),
            "last backup 5s ago; it lacks 12 messages of 1 classic queue",
        ),
        (report(record()), "last restore point 40s ago, in s3://vault/shop"),
        (
            report(record(is_local=True)),
            "last restore point 40s ago, only on host host1, so a lost site is not covered",
        ),
        (
            report(local((5, PointCopy("host2", 7, NOW - 40)), oldest_at=NOW - 50)),
            (
                "last restore point 40s ago, on hosts host1 and host2, so a lost site is not covered; "
                "points reach back 50s"
            ),
        ),
        (
            report(local((5, PointCopy("host2", 6, NOW - 100)))),
            "last restore point 40s ago, on host host1 (host2 has that of 1m40s ago), so a lost site is not covered",
        ),
        (
            report(record(gaps=(CLASSIC,))),
            "last restore point 40s ago, in s3://vault/shop; it lacks 12 messages of 1 classic queue (/ mail)",
        ),
        (
            report(record(last=None, since=NOW - 30, obstacle=Obstacle(ObstacleKind.FOREIGN))),
            "no restore point yet: the destination has the points of another cluster",
        ),
    ],
)
def test_a_fact_takes_one_line_and_is_no_warning(reading, line):
    assert line in status_text(reading).splitlines()
    assert (reading.verdict, reading.warning_notes, reading.do) == (Verdict.HEALTHY, (), ())


@pytest.mark.parametrize(
    ("points", "cause", "remedy"),
    [
        (record(600, obstacle=Obstacle(ObstacleKind.DESTINATION, "it is full")), "fails (it is full)", "make room"),
        (record(600, obstacle=Obstacle(ObstacleKind.RESTORING)), "a restore has not ended", "restore --abandon"),
        (record(600, obstacle=Obstacle("of a later release", "why")), "service fails (why)", "logs backup"),
        (record(600), "still being made", "faster destination"),
        (record(600, renewed_at=NOW - 590, obstacle=Obstacle(ObstacleKind.BLANK)), "silent for 9m50s", "rmqcluster up"),
        (record(600, renewed_at=NOW - 590, every_seconds=DAY), "silent for 9m50s", "rmqcluster up"),
        (record(last=None, since=NOW - 600, obstacle=Obstacle(ObstacleKind.FOREIGN)), "another cluster", "BACKUP_TO"),
    ],
)
def test_points_that_stop_are_a_warning_with_cause_and_remedy(points, cause, remedy):
    reading = report(points)
    ((fact, advice),) = reading.warning_notes
    assert fact.startswith("WARN no restore point for 10m00s: ")
    assert cause in fact
    assert remedy in advice
    assert reading.verdict is Verdict.HEALTHY
    assert 'rmqcluster_restore_point_risks{kind="points"} 1.0' in metrics_text(reading, None, 0.0)


@pytest.mark.parametrize(
    "reading",
    [
        report(record(239, obstacle=Obstacle(ObstacleKind.DESTINATION))),
        report(record(3000, every_seconds=3600)),
        report(record(600, renewed_at=NOW - 590), inspected_seconds=580),
        report(record(-500)),
        report(record(gaps=(TASKS,), complete_at=NOW - 100)),
        report(record(), at=NOW - 9 * DAY, messages_at=NOW - 9 * DAY),
    ],
)
def test_no_warning_is_raised_before_its_time(reading):
    assert open_risks(reading) == {}
    assert reading.risks[RiskKind.POINTS] is None


def test_a_gap_that_lasts_is_a_warning():
    assert open_risks(report(record(gaps=(CLASSIC, TASKS), complete_at=NOW - 600))) == {
        RiskKind.POINT_GAPS: "restore points have lacked the task database (PostgreSQL is away) for 10m00s"
    }


def test_points_without_messages_are_a_warning_even_on_an_accepted_series():
    gap = Gap(GapKind.SERIES, "they cannot be read on RabbitMQ 3.10.8")
    reading = report(record(gaps=(gap,), complete_at=None, messages_at=None))

    assert open_risks(reading) == {
        RiskKind.POINT_GAPS: f"restore points have lacked all messages ({gap.detail}) for 9d00h"
    }
    assert reading.risks[RiskKind.POINT_GAPS].do.startswith("upgrade RabbitMQ")


def test_local_points_do_not_hide_that_backups_have_ended():
    reading = report(record(is_local=True, is_cramped=True), at=NOW - 2 * DAY, failure="the disk is full")
    assert open_risks(reading).keys() == {RiskKind.BACKUP, RiskKind.BACKUP_FAILURE, RiskKind.POINT_ROOM}


def test_a_failing_expiry_is_a_risk_unless_points_have_stopped_too():
    assert "denied" in open_risks(report(record(expiry_failure="denied")))[RiskKind.POINT_EXPIRY]
    assert open_risks(report(record(age=600, expiry_failure="away"))).keys() == {RiskKind.POINTS}


def test_a_backup_is_as_old_as_its_messages():
    assert open_risks(report(at=NOW, messages_at=NOW - 2 * DAY)) == {
        RiskKind.BACKUP: "the last backup with all messages is 2d00h old"
    }


def test_the_json_and_the_metrics_have_the_age_the_place_and_the_gaps():
    reading = report(record(gaps=(TASKS,), complete_at=NOW - 100))
    backups = json.loads(json.dumps(reading.as_json()))["backups"]
    point = backups["last_point"]
    assert (point["age_seconds"], point["place"], point["gaps"][0]["kind"]) == (40, "s3://vault/shop", "tasks")
    assert backups["complete_point_age_seconds"] == 100
    lines = metrics_text(reading, None, 0.0).splitlines()
    for sample in ("age_seconds 40.0", "complete_age_seconds 100.0", "local 0.0", 'gaps{kind="tasks"} 1.0'):
        assert f"rmqcluster_restore_point_{sample}" in lines


@pytest.mark.parametrize("kind", RiskKind)
def test_each_risk_has_a_notification(kind):
    origin = messages.Origin("prefix", "rabbit@a", "a", report().operator_shell, "")
    assert messages.risk_news(kind, None, origin).summary.startswith("warning ended: ")


def test_the_brokers_records_are_read():
    backup = {"at": 5, "messages_at": 4, "gaps": {"queues": 1, "messages": 12}, "failure": {"problem": "full"}}
    facts = backup_records.parse(json.dumps(backup), codec.sign("k", record(), None, COOKIE))
    assert facts == BackupFacts(5, 4, record(), gap=replace(CLASSIC, detail=""), failure="full")


@pytest.mark.parametrize("text", ["", "[]", '"not_found"', '{"at": "x", "gaps": [1], "failure": 3}', '{"v": 2}'])
def test_a_malformed_record_counts_as_none(text):
    assert backup_records.parse(text, text) == BackupFacts()


@pytest.mark.parametrize("copy", [None, PointCopy("host2", 2, NOW - 300), PointCopy("host2", 7, NOW - 300)])
def test_local_points_that_no_second_host_copies_are_a_warning(copy):
    reading = report(local((600, None), (5, copy), oldest_at=NOW - 7200))

    assert list(open_risks(reading)) == [RiskKind.POINT_COPIES]
    assert "are only on host host1" in status_text(reading)
    lines = metrics_text(reading, None, 0.0).splitlines()
    assert 'rmqcluster_restore_point_risks{kind="point_copies"} 1.0' in lines
    assert "rmqcluster_restore_point_oldest_age_seconds 7200.0" in lines


@pytest.mark.parametrize(
    "reading",
    [
        report(local((600, None)), hosts=["host1"] * 3),
        report(local((600, None), is_offered=False)),
        report(local((170, PointCopy("host2", 6, NOW - DAY)))),
        report(local((600, None), (5, PointCopy("host2", 4, NOW - 220)))),
        report(local((600, None), is_local=False)),
        report(local((3000, None), (2990, PointCopy("host2", 7, NOW - 3000)), age=3000, every_seconds=3600)),
    ],
    ids=["one host", "a demo", "after a pause", "a little behind", "a destination", "rare"],
)
def test_no_warning_of_a_copy_that_is_not_due(reading):
    assert open_risks(reading) == {}


def test_the_replay_log_reaches_as_far_back_as_on_a_majority_and_a_member_without_it_is_named():
    logs = ReplayLogState(7200, 1), ReplayLogState(None, 0, "its disk has no room"), ReplayLogState(3600, 1)
    reading = report(record(), replay_logs=logs)
    node = list(coordinator().announcements)[1]

    assert f"the replay log reaches back 1h00m, but not on {node} (its disk has no room)" in status_text(reading)
    assert "rmqcluster_replay_log_reach_seconds 3600.0" in metrics_text(reading, None, 0.0).splitlines()
    assert "replay log" not in status_text(report(record()))
    assert report(record(), replay_logs=(logs[0], None, None)).backups.replay_reach_seconds == 0
