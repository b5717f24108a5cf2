"""Warnings over HTTP: who sees the names of clients, what the page draws, and the metrics."""

import base64
import json
from dataclasses import astuple, replace
from functools import partial
from itertools import islice

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.workload.report import STALE_SECONDS, Gauge, WarningKind, WorkloadReport
from rmqcluster.cluster.store import history_exchange
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.supervisor.api import shapes
from rmqcluster.supervisor.api.answers import Answer, Request
from rmqcluster.supervisor.api.document import status_of
from rmqcluster.supervisor.api.monitor import MonitorApi
from rmqcluster.supervisor.api.openapi import schema
from rmqcluster.supervisor.api.page.workload import gauge_chart
from rmqcluster.supervisor.api.routes import ROUTES, answer, answer_after_login
from rmqcluster.supervisor.api.server import ApiServer
from tests.support.builders.history_builder import EVENING, loss, loss_event
from tests.support.builders.scenes import NOW, TOKEN, context, settings, snapshot
from tests.support.builders.shown_reports import AT, CLIENT, NO_LINKS, hostile, quiet, troubled

BEARER = {"authorization": f"Bearer {TOKEN}"}
LOGIN = {"authorization": "Basic " + base64.b64encode(f"me:{TOKEN}".encode()).decode()}


def content(reply: Answer) -> str:
    return reply.body + "".join(islice(reply.stream or (), 2))


def names_client(text: str) -> bool:
    return any(part in text for part in astuple(CLIENT))


def read(path: str, report: WorkloadReport | None) -> str:
    return answer(Request("GET", path, headers=BEARER), context(snapshot(workload=report))).body


@pytest.mark.parametrize("headers", [{}, {"authorization": "Bearer wrong"}, LOGIN])
def test_no_route_names_a_client_without_the_token(headers: dict[str, str]) -> None:
    """Each is read with the token first, at the same instant, so that a shared answer would be found."""
    server = ApiServer(settings(), lambda: snapshot(workload=troubled()), lambda: NOW)
    history = EventHistory(lambda: EVENING)
    history.add([loss_event(loss(0, account=CLIENT.account))])
    server.serve_history(history, partial(history_exchange.answer, history, settings()))
    for path, route in ROUTES.items():
        assert names_client(content(server.respond(Request("GET", path, headers=BEARER)))) is route.names_clients
        anonymous = content(server.respond(Request("GET", path, headers=headers)))
        assert not names_client(anonymous), path
        assert ("1,800 channels" in anonymous) is (path in ("/", "/status", "/events"))


def test_an_empty_token_is_none() -> None:
    without = replace(context(snapshot(workload=troubled())), settings=replace(settings(), http_token=Secret("")))

    assert not names_client(answer(Request("GET", "/status", headers={"authorization": "Bearer "}), without).body)


@pytest.mark.parametrize("path", ["/", "/status"])
def test_the_login_shows_clients(path: str) -> None:
    reply = answer_after_login(Request("GET", path, headers=LOGIN), context(snapshot(workload=troubled())))

    assert names_client(reply.body)


def test_the_monitor_names_no_client() -> None:
    api = MonitorApi(settings(), "monitor")
    api.show(status_of(snapshot(workload=troubled()), NOW, settings(), names_clients=True), ())
    texts = "".join(content(api.respond(Request("GET", path))) for path in api.routes)

    assert texts.count("1,800 channels") == 3
    assert not names_client(texts)


def test_every_field_is_described() -> None:
    document, described = json.loads(read("/status", troubled())), schema(shapes.STATUS)["properties"]

    assert list(document) == list(described)
    assert list(document["warnings"][0]) == described["warnings"]["anyOf"][0]["items"]["required"]


def test_names_stay_text_on_the_page() -> None:
    body = read("/", replace(hostile(), unchecked=(replace(NO_LINKS, reason="<img>"),)))

    assert "&lt;img" in body
    assert not [text for text in ("<img", "\x1b", "\u202e") if text in body]


def test_the_page_shows_nothing_unknown_as_fine() -> None:
    none = "Warnings</h2><p>none</p>"
    partly = read("/", replace(quiet(), unchecked=(NO_LINKS,), members=quiet().members[1:]))

    assert none in read("/", quiet())
    assert none not in partly + read("/", None)
    assert "not checked for link" in partly
    assert '<b>rabbit@a</b><p class="unknown">free disk: unknown' in partly
    assert read("/", troubled().outdated("no report")).count("not confirmed at present") == 2


def test_a_loop_that_stands_still_checks_nothing() -> None:
    status = status_of(snapshot(workload=quiet()), NOW + STALE_SECONDS + 1, settings())

    assert status.workload.count(WarningKind.ALARM) is None


def test_the_forecast_leads_from_the_newest_value_to_the_limit() -> None:
    chart = gauge_chart("disk", Gauge(575, 230, ((AT - 600, 1000),), 600.0), AT, alarm_is_below=True)

    assert 'class="measured" d="M0.0,13.0 50.0,50.0' in chart
    assert 'class="forecast" d="M50.0,50.0 100.0,80.0"' in chart
    assert 'class="limit" d="M0,80.0H100"' in chart
    assert "reached" in gauge_chart("disk", Gauge(0, 0), AT, alarm_is_below=True)
    assert "reached" not in gauge_chart("memory", Gauge(1, 2), AT, alarm_is_below=False)


def test_what_is_unknown_has_no_sample() -> None:
    text, without_report = read("/metrics", replace(troubled(), unchecked=(NO_LINKS,))), read("/metrics", None)

    assert 'rmqcluster_warnings{kind="alarm"} 1.0' in text
    assert 'rmqcluster_warnings{kind="backlog"} 0.0' in text
    assert 'rmqcluster_warnings{kind="link"}' not in text
    assert [kind for kind in WarningKind if f'unchecked{{kind="{kind}"}} 1.0' in text] == ["link"]
    assert [line for line in text.splitlines() if line.startswith("rmqcluster_alarm_forecast")] == [
        'rmqcluster_alarm_forecast_seconds{node="rabbit@a",resource="disk"} 720.0',
        'rmqcluster_alarm_forecast_seconds{node="rabbit@b",resource="disk"} 1800.0',
    ]
    assert "rmqcluster_warnings{" not in without_report
    assert all(f'unchecked{{kind="{kind}"}} 1.0' in without_report for kind in WarningKind)
