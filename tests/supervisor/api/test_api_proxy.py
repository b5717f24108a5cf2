"""What a supervisor tells HAProxy."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.admission import ProxyAdmission
from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import BrokerPhase, View
from rmqcluster.supervisor.api.health import LIVE_SECONDS, for_proxy
from tests.support.builders.scenes import ALL, ME, context, snapshot, store

ALONE = View(frozenset(ALL), frozenset({ME}))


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
