"""A disk that hangs, fails or is slow, from the announcement to the text, the JSON and the metrics."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.status.text import health_text
from rmqcluster.cluster.store import fields
from rmqcluster.supervisor.api.metrics import metrics_text
from tests.support.builders.status_builder import ALL, C, coordinator, status, store


def with_disks(state, *nodes):
    announced = dict(coordinator(whole=frozenset(f"i-{node}" for node in ALL)).announcements)
    for node in nodes:
        said = replace(announced[node], host="attic", disk_health=DiskHealth(state, "/data", "Input/output error"))
        announced[node] = fields.announcement(json.loads(json.dumps(asdict(said), default=sorted)))
    return status(store(announced))


@pytest.mark.parametrize(
    ("state", "symptom"), [("hanging", "hangs"), ("failed", "fails: Input"), ("novel", "is novel")]
)
def test_a_member_that_cannot_write_does_not_serve(state, symptom):
    report = with_disks(state, C)

    assert report.headline.startswith("DEGRADED  2 of 3 members serve")
    assert report.reasons[0].startswith(f"{C} DISK FAILED (host attic): the disk of /data {symptom}")
    assert report.lacking
    assert f"c: running, but its disk is unusable ({state})" in health_text(report, "healthy")


def test_the_metric_names_the_disk_and_its_host():
    sample = f'rmqcluster_member_disk_state{{host="attic",node="{C}",path="/data",state="hanging"}} 1.0'

    assert sample in metrics_text(with_disks("hanging", C), None, 0.0)


def test_a_slow_disk_is_only_a_warning():
    report = with_disks("slow", C)

    assert (report.verdict, report.lacking) == (Verdict.HEALTHY, "")
    assert "(host attic): the disk of /data is slow" in report.warning_notes[0][0]


def test_a_volume_that_refuses_the_probe_is_not_healthy_but_its_member_serves():
    report = with_disks("unknown", C)

    assert report.headline.startswith("DEGRADED  3 of 3 members serve")
    assert "refuses a test write" in report.reasons[0]


def test_no_disk_is_given_up_when_all_hang():
    report = with_disks("hanging", *ALL)

    assert report.verdict is Verdict.UNAVAILABLE
    assert "takes no writes" in report.headline
    assert not [advice for advice in report.do if "recover" in advice or "replace" in advice]


@pytest.mark.parametrize("broker", [BrokerPhase.READY, BrokerPhase.DOWN])
@pytest.mark.parametrize(("shortage", "remedy"), [("space", "free space"), ("inodes", "df -i"), ("quota", "quota")])
def test_a_shortage_is_named_whether_or_not_the_broker_runs(broker, shortage, remedy):
    announced = dict(coordinator(whole=frozenset(f"i-{node}" for node in ALL)).announcements)
    health = DiskHealth("unknown", "/data", f"run out of {shortage}", shortage)
    starved = replace(announced[C], broker=broker, disk_health=health)
    announced[C] = fields.announcement(json.loads(json.dumps(asdict(starved), default=sorted)))
    report = status(store(announced))

    assert report.verdict is Verdict.DEGRADED
    assert any(f"the disk of /data has run out of {shortage}" in reason for reason in report.reasons)
    assert any(remedy in advice for advice in report.do)
