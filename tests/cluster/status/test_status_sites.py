"""What the status and a rollout make of a site that does not serve, and of a standby."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.points import LastPoint, PointsRecord
from rmqcluster.cluster.core.risks import BackupFacts, RiskKind
from rmqcluster.cluster.core.sites import ASKING, SiteRole, StandbyNews
from rmqcluster.cluster.status.model import Sources, Verdict
from rmqcluster.cluster.status.summary import summarise
from rmqcluster.cluster.status.text import status_text
from rmqcluster.deploy.rollout.survey import survey_of
from tests.support.builders.status_builder import ALL, coordinator, status

NOW = 1_800_000_000
CLOSED = [phase for phase in (ASKING, *SiteRole) if phase not in (SiteRole.SERVING, SiteRole.STANDBY)]


def reading(*phases, standby=None):
    view = coordinator(whole=frozenset(f"i-{node}" for node in ALL))
    last = LastPoint(7, NOW - 5, "s3://vault/shop", False) if SiteRole.SERVING in phases else None
    record = PointsRecord("host1", "i-1", 10, NOW - 2, NOW - 5, last, NOW - 5, NOW - 5, standby=standby)
    backups = BackupFacts(points=record, overdue_hours=26)
    announcements = {
        node: replace(said, site_phase=phase, backups=backups, inspected_seconds=0)
        for (node, said), phase in zip(view.announcements.items(), phases * 3, strict=False)
    }
    return replace(view, announcements=announcements, written=dict.fromkeys(ALL, NOW))


def test_a_standby_that_follows_is_healthy_and_says_how_far_behind_it_is():
    found = status(reading(SiteRole.STANDBY, standby=StandbyNews(NOW - 8)))

    assert status_text(found).startswith("STANDBY  8s behind. 3 of 3 members run, and admit no application.")
    assert (found.verdict, found.closed, any(found.risks.values())) == (Verdict.HEALTHY, "standby", False)


@pytest.mark.parametrize("phase", CLOSED)
def test_another_closed_site_is_degraded_but_holds_up_no_rollout(phase):
    sources = Sources(policy=Policy(), store=reading(phase), store_address="redis:6379")
    found = summarise(sources)

    assert (found.verdict, found.closed, "clients OK" in status_text(found)) == (Verdict.DEGRADED, phase, False)
    assert survey_of(sources).unsettled == ""


def test_a_site_counts_as_serving_while_one_member_admits_applications():
    assert status(reading(ASKING, SiteRole.SERVING, "")).closed is None


@pytest.mark.parametrize(
    ("role", "news", "words"),
    [
        (SiteRole.SERVING, None, None),
        (SiteRole.SERVING, StandbyNews(NOW - 100), None),
        (SiteRole.SERVING, StandbyNews(NOW - 200), "the standby is 3m15s behind"),
        (SiteRole.SERVING, StandbyNews(NOW - 5, "it is unfit"), "the standby: it is unfit"),
        (SiteRole.STANDBY, StandbyNews(NOW - 5, "it is unfit"), "this standby: it is unfit"),
        (SiteRole.STANDBY, StandbyNews(NOW - 9000, quiet_seconds=5), None),  # The other site's clock is wrong.
        (SiteRole.STANDBY, StandbyNews(NOW, quiet_seconds=180), "the serving site has made no point for 3m00s"),
    ],
)
def test_each_site_warns_of_a_standby_that_is_late_or_unfit(role, news, words):
    risk = status(reading(role, standby=news)).risks[RiskKind.STANDBY]

    assert (risk and risk.text) == words
