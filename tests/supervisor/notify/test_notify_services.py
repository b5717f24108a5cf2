"""Each service gets what it can show. The names of real hosts are only parsed; all requests go to loopback."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.config.receivers import PostFormat, receiver_at
from rmqcluster.base.config.settings import Secret
from rmqcluster.supervisor.notify import messages
from rmqcluster.supervisor.notify.courier import seconds_to_wait
from rmqcluster.supervisor.notify.delivery import WAIT_SECONDS_MAX, requested_wait_seconds
from rmqcluster.supervisor.notify.formats import post_for
from tests.supervisor.notify import service_mocks
from tests.supervisor.notify.delivery_rig import courier as courier
from tests.supervisor.notify.message_builder import NAMES, ORIGIN, about
from tests.supervisor.notify.service_mocks import Service

MOCKS = {
    "json": service_mocks.slack,
    "teams": service_mocks.teams,
    "googlechat": service_mocks.google_chat,
    "discord": service_mocks.discord,
    "ntfy": service_mocks.ntfy,
}
WARNING = about(" ".join([*NAMES, "@everyone <users/all> {{DATE(2017-02-14T06:08:39Z)}} [a](b) 注文 🐇"]))
SHORT = messages.warning_began(about("orders"), ORIGIN)
LONG = messages.warning_began(replace(WARNING, remedy=WARNING.remedy * 40), ORIGIN)


@pytest.mark.parametrize(
    ("url", "post_format"),
    [
        ("https://prod-1.westus.logic.azure.com:443/workflows/x?sp=%2Ft", "teams"),
        ("https://a.1.environment.api.powerplatform.com/x", "teams"),
        ("https://chat.googleapis.com/v1/spaces/x/messages?key=k", "googlechat"),
        ("https://Discord.com/api/webhooks/1/x", "discord"),
        ("https://ntfy.sh/x", "ntfy"),
        ("NTFY+http://:token@push.example/x", "ntfy"),
        ("https://ntfy.sh/x?tpl=yes&m={{.text}}", "json"),
        ("json+https://ntfy.sh/x", "json"),
        ("https://hooks.slack.com/services/x", "json"),
        ("https://discord.com.example/ntfy.sh", "json"),
        ("https://notdiscord.com/x", "json"),
    ],
)
def test_the_host_or_a_prefix_chooses_the_format(url, post_format):
    assert receiver_at(url).post_format == post_format


def test_what_was_set_up_for_the_json_keeps_working():
    assert receiver_at("https://discord.com/api/webhooks/1/x/slack?thread_id=2").path == "/api/webhooks/1/x?thread_id=2"
    assert json.loads(post_for(PostFormat.JSON, LONG).body) == LONG.as_json()
    assert json.loads(post_for(PostFormat.TEAMS, SHORT).body).items() >= SHORT.as_json().items()


@pytest.mark.ci
@pytest.mark.parametrize("post_format", PostFormat)
def test_a_service_shows_whole_lines_with_names_as_text(courier, post_format):
    with Service(MOCKS[post_format]) as service:
        for message in (SHORT, LONG):
            assert courier.send(Secret(f"{post_format}+{service.url}"), message) == ""
    short, long = (set(text.splitlines()) - {"", "```"} for text in service.shown)
    assert short == {SHORT.title, *SHORT.lines} - {""}
    assert long - set(LONG.lines) == {LONG.title, "(status has the rest)"}
    assert long >= {*LONG.lines[:2], *LONG.lines[-4:]}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["teams", "googlechat", "discord", "ntfy"])
def test_the_mocks_do_not_show_the_json(courier, name):
    with Service(MOCKS[name]) as service:
        courier.send(Secret(service.url), SHORT)
    assert SHORT.title not in service.shown[0].splitlines()


def test_a_hosts_name_adds_no_header():
    title = post_for(PostFormat.NTFY, messages.trial(replace(ORIGIN, host="注\r\nX-Email: a@b"))).headers["X-Title"]
    assert title.isascii()
    assert title.isprintable()


def test_a_ping_that_healthchecks_ignores_is_a_failure(courier):
    with Service() as service:
        assert courier.call(Secret(service.url)) == ""
        assert "no such check" in courier.call(Secret(f"{service.url}x"))
        service.pings = 5
        assert "too many" in courier.call(Secret(service.url))


@pytest.mark.parametrize(("header", "seconds"), [("42", 42), ("9" * 400, WAIT_SECONDS_MAX)], ids=["short", "endless"])
def test_retry_after_reaches_the_supervisor(courier, header, seconds):
    with Service(retry_after=header) as service:
        failure = courier.send(Secret(service.url), SHORT)
    assert failure == "the receiver answered HTTP 429; it gets too many requests"
    assert requested_wait_seconds(failure) == seconds


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("1.5", 1.5), ("Thu, 01 Jan 1970 00:02:00 GMT", 20), *((odd, 0) for odd in ("", " ", "soon", "-1", "nan"))],
)
def test_retry_after_is_seconds_or_a_date(header, seconds):
    assert seconds_to_wait(header, 100) == seconds
