"""What a supervisor tells HAProxy."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.admission import ProxyAdmission
from rmqcluster.cluster.core.links import LinkReport, LinkView
from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import BrokerPhase, View
from rmqcluster.supervisor.api.health import LIVE_SECONDS, for_proxy, readyz
from tests.support.builders.scenes import ALL, ME, NOW, context, snapshot, store

ALONE = View(frozenset(ALL), frozenset({ME}))
OTHERS = frozenset(ALL) - {ME}
WITHOUT_ME = View(frozenset(ALL), OTHERS)


def with_others(**changes):
    return replace(
        store(), announcements={node: replace(said, **changes) for node, said in store().announcements.items()}
    )


def drained(shown):
    return replace(shown, observation=replace(shown.observation, drained=True))


def full(shown):
    return replace(shown, observation=replace(shown.observation, is_full=True))


def refusing(shown):
    return replace(shown, said=replace(shown.said, logins=REFUSING))


def unchecked(shown):
    return replace(shown, said=replace(shown.said, logins=NOT_CHECKED_YET))


ACCEPTING = (LoginCheck(LoginOutcome.ACCEPTED),)
REFUSING = (LoginCheck(LoginOutcome.DENIED),)
CASES = {
    "only it refuses logins": (refusing(snapshot(store=with_others(logins=ACCEPTING))), ProxyAdmission.NO_NEW_CLIENTS),
    "it is not checked yet": (unchecked(snapshot(store=with_others(logins=ACCEPTING))), ProxyAdmission.NO_NEW_CLIENTS),
    "none is checked yet": (unchecked(snapshot(store=with_others(logins=NOT_CHECKED_YET))), ProxyAdmission.OPEN),
    "all refuse logins": (refusing(snapshot(store=with_others(logins=REFUSING))), ProxyAdmission.OPEN),
    "it refuses logins, and the others do not check": (
        refusing(snapshot(store=with_others(logins=None))),
        ProxyAdmission.OPEN,
    ),
    "full": (full(snapshot()), ProxyAdmission.NO_NEW_CLIENTS),
    "full, and the others are drained": (full(snapshot(store=with_others(drained=True))), ProxyAdmission.OPEN),
    "healthy": (snapshot(), ProxyAdmission.OPEN),
    "no tick yet": (None, ProxyAdmission.OPEN),
    "without Redis": (snapshot(store=None, mutual=None), ProxyAdmission.OPEN),
    "alone, and the others are unknown": (snapshot(view=ALONE, store=None), ProxyAdmission.OPEN),
    "no majority anywhere": (snapshot(view=ALONE, store=with_others(view=ALONE)), ProxyAdmission.OPEN),
    "alone, and the others are drained": (snapshot(view=ALONE, store=with_others(drained=True)), ProxyAdmission.OPEN),
    "all unconfirmed": (snapshot(mutual=None, store=with_others(mutual=None)), ProxyAdmission.OPEN),
    "its broker is slow to answer": (snapshot(view=None, mutual=None), ProxyAdmission.NO_NEW_CLIENTS),
    "booting": (snapshot(phase=BrokerPhase.STARTING, view=None), ProxyAdmission.NO_NEW_CLIENTS),
    "drained, without Redis": (drained(snapshot(store=None)), ProxyAdmission.NO_NEW_CLIENTS),
    "cut off from a majority that serves": (snapshot(view=ALONE), ProxyAdmission.DISCONNECT),
}


@pytest.mark.parametrize(("shown", "expected"), CASES.values(), ids=CASES)
def test_clients_are_sent_away_only_if_others_serve_them(shown, expected):
    assert for_proxy(context(shown)) is expected
    assert for_proxy(context(shown, age_seconds=LIVE_SECONDS + 1)) is ProxyAdmission.OPEN


def missed_by(peers, heard=()):
    """A member whose own view is still whole."""
    announcements = {
        node: replace(announcement, view=WITHOUT_ME) if node in peers else announcement
        for node, announcement in store().announcements.items()
    }
    shown = snapshot(store=replace(store(), announcements=announcements))
    links = LinkView({node: LinkReport(node, "instance", "host") for node in heard}, dict.fromkeys(heard, NOW))
    return replace(shown, observation=replace(shown.observation, links=links))


@pytest.mark.parametrize("shown", [snapshot(view=ALONE), missed_by(OTHERS)], ids=["its own view", "its peers' views"])
def test_a_member_that_reaches_only_redis_is_not_ready(shown):
    answer = readyz(context(shown))

    assert answer.status == 503
    assert "not connected to a majority" in answer.body
    assert for_proxy(context(shown)) is ProxyAdmission.DISCONNECT


@pytest.mark.parametrize(
    "shown",
    [missed_by(OTHERS, heard=OTHERS), missed_by({min(OTHERS)}), missed_by(()), snapshot(store=with_others(view=None))],
    ids=["just booted", "one peer is cut off", "only the supervisors are cut off", "the peers' brokers are slow"],
)
def test_a_member_stays_ready_without_evidence_that_it_is_cut_off(shown):
    assert readyz(context(shown)).status == 200
    assert for_proxy(context(shown)) is ProxyAdmission.OPEN
