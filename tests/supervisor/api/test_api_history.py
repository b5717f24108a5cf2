"""The lasting history over HTTP: what peers fetch from each other, and what anybody else sees."""

import json
from dataclasses import replace
from functools import partial

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.cluster.store.history_exchange import HistoryFetcher, answer
from rmqcluster.supervisor.api.server import ApiServer
from tests.support.builders.history_builder import all_serve, event, loss, loss_event, power_cut
from tests.support.builders.rule_builder import A, B
from tests.support.builders.scenes import TOKEN, context, snapshot
from tests.support.common import PATIENCE_SECONDS

SETTINGS = replace(context(snapshot()).settings, http_bind="127.0.0.1", http_port=0, http_token=Secret(TOKEN))
EVENTS = [*all_serve(), *power_cut(100, B), loss_event(loss(200)), event(3 * 86400, A, "boot")]


@pytest.fixture
def server():
    history = EventHistory(lambda: EVENTS[-1].at)
    history.add(EVENTS)
    made = ApiServer(SETTINGS)
    made.serve_history(history, partial(answer, history, SETTINGS))
    made.start()
    yield made
    made.stop()


def get(server, path, **headers):
    return ask(TimedConnection("127.0.0.1", server.port, timeout=PATIENCE_SECONDS), "GET", path, headers)[1].decode()


def test_a_blank_member_gets_everything_and_then_only_the_list_of_days(server, monkeypatch):
    blank = EventHistory(lambda: EVENTS[-1].at)
    fetcher = HistoryFetcher(blank, SETTINGS)
    assert fetcher.fetch(f"127.0.0.1:{server.port}")
    assert blank.events() == EVENTS

    monkeypatch.setattr(EventHistory, "events_of", None)
    assert fetcher.fetch(f"127.0.0.1:{server.port}")


def test_the_history_of_another_cluster_is_refused(server):
    history = EventHistory()
    assert not HistoryFetcher(history, replace(SETTINGS, cookie=Secret("another"))).fetch(f"127.0.0.1:{server.port}")
    assert history.events() == []


@pytest.mark.parametrize("path", ["/incidents", "/history/days?day=2026-03-01"])
def test_no_account_is_shown_without_a_login(server, path):
    assert "orders" in get(server, path)
    assert "shop" not in get(server, path)


def test_the_token_shows_who_has_purged(server):
    incidents = json.loads(get(server, "/incidents", Authorization=f"Bearer {TOKEN}"))
    assert [(incident["kind"], incident["by"]) for incident in incidents] == [("outage", ""), ("loss", "shop")]


def test_the_events_keep_their_fields(server):
    events = json.loads(get(server, "/history"))
    assert [one["kind"] for one in events] == ["RemoveMember", "start", "boot", "purge", "boot"]
    assert {" ".join(sorted(one)) for one in events} == {"actor at code epoch id kind operation rule text values"}
