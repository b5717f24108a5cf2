"""The URLs, and the real child process against receivers on loopback."""

# ruff: noqa: F811 - fixtures
import json
import ssl
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.commands import PLAIN
from rmqcluster.base.config.load import load
from rmqcluster.base.config.receivers import Receiver, receiver_at
from rmqcluster.base.config.settings import Secret
from rmqcluster.cli.main import run
from rmqcluster.errors import ConfigurationError, ExitCode
from rmqcluster.supervisor.notify.messages import Notification, Origin
from tests.supervisor.notify.delivery_rig import (
    HEARTBEAT,
    NOTIFY,
    courier,  # noqa: F401 - a fixture
)
from tests.support.certificates import Authority
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.receivers import TOKEN, MailServer, Webhook

MESSAGE = Notification("news", Origin("shop", "rabbit@a", "a", PLAIN, ""), ("größe " * 200,), {"event": "test"})
ADDRESSES = "from=mq@example.org&to=ops+mq@example.org,b@example.org"


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    """A server's context, and the environment of a client that trusts it."""
    authority, context = Authority(tmp_path_factory.mktemp("ca"), "ca"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "DNS:localhost"))
    return context, {"SSL_CERT_FILE": str(authority.certificate)}


def loaded(variables):
    return load({"RABBITMQ_ERLANG_COOKIE": "cookie", **variables}, None, hostname="a")


@pytest.mark.parametrize(
    ("url", "receiver"),
    [
        (" HTTPS://Chat/ü%20@b?x=1&y\n", Receiver("https", "chat", 443, path="/%C3%BC%20@b?x=1&y")),
        ("http://[::1]:81", Receiver("http", "::1", 81, path="/")),
        (
            "smtp://a@b:p%2F@mail/?to=c@d&from=a@b",
            Receiver("smtp", "mail", 587, "a@b", "p/", "", "a@b", ("c@d",), True),
        ),
    ],
)
def test_urls_as_people_write_them(url, receiver):
    assert receiver_at(url) == receiver


@pytest.mark.parametrize(
    "url",
    [
        *("host/X", "slack://X", "'https://h/X'", "https:///X", "https://h:X", "https://h:0/X", "https://[X"),
        *("https://h/X\nhttps://h/X", "https://h/X,https://h/X", "https://u:X#@h", "https://u:1/X@h", "smtp://u:X@h"),
        *(f"smtp://u:X@h?{ADDRESSES}{more}" for more in ("&tls=no", "&tls=X", "&to=a@b", "&X=1", "%0ABcc:a@b")),
        f"smtp://X@h?{ADDRESSES}",
        *("X+https://h/X", "ntfy://h/X", f"ntfy+smtp://X?{ADDRESSES}", "https://h/X,ntfy+https://h/X"),
    ],
)
def test_a_bad_url_is_refused_without_being_shown(url):
    with pytest.raises(ConfigurationError, match=f"{NOTIFY}: .* give ") as refusal:
        loaded({NOTIFY: url.replace("X", TOKEN)})
    assert TOKEN not in str(refusal.value)


def test_the_settings_show_no_url_and_a_heartbeat_is_no_mail():
    assert TOKEN not in repr(loaded(dict.fromkeys((NOTIFY, HEARTBEAT), f"https://h/{TOKEN}")))
    with pytest.raises(ConfigurationError, match=HEARTBEAT):
        loaded({HEARTBEAT: f"smtp://h?{ADDRESSES}"})


@pytest.mark.slow
def test_a_webhook_gets_json_and_its_login_only_with_a_trusted_certificate(courier, tls):
    with Webhook(tls=tls[0]) as hook:
        url = Secret(hook.url.replace("://", "://me:p%40ss@"))
        assert "certificate" in courier.send(url, MESSAGE)
        assert replace(courier, environment=tls[1]).send(url, MESSAGE) == ""
    assert hook.posts == [MESSAGE.as_json()]
    assert hook.headers["Content-Type"] == "application/json"
    assert hook.headers["Authorization"] == f"Basic {b64encode(b'me:p@ss').decode()}"


@pytest.mark.slow
def test_a_ca_of_ones_own_verifies_webhooks_and_mail_servers(courier, tls, tmp_path):
    trusting = replace(courier, ca=Path(tls[1]["SSL_CERT_FILE"]))
    with Webhook(tls=tls[0]) as hook, MailServer(starttls=tls[0]) as server:
        for url in map(Secret, (hook.url, f"smtp://localhost:{server.port}?{ADDRESSES}")):
            assert "RMQCLUSTER_NOTIFY_CA" in courier.send(url, MESSAGE)
            assert "no readable file" in replace(courier, ca=tmp_path / "absent").send(url, MESSAGE)
            assert trusting.send(url, MESSAGE) == ""
    assert (len(hook.posts), len(server.mails)) == (1, 1)


def test_a_failure_names_its_cause_and_no_part_of_the_url(courier):
    with Webhook(302) as hook:
        failures = [courier.call(Secret(hook.url))]
    with MailServer() as server:
        failures.append(courier.call(Secret(f"http://127.0.0.1:{server.port}/{TOKEN}")))
    failures.append(courier.call(Secret(hook.url)))
    assert len(hook.calls) == 1
    for failure, cause in zip(failures, ("HTTP 302", "no HTTP answer", "Connection refused"), strict=True):
        assert cause in failure
        assert not any(part in failure for part in (TOKEN, "127.0.0.1"))


def test_a_waiting_child_shows_no_url_and_delays_no_heartbeat(courier):
    with ThreadPoolExecutor() as pool, Webhook(None) as silent, Webhook() as uptime:
        sending = pool.submit(courier.send, Secret(silent.url), MESSAGE)
        wait_until(lambda: silent.posts, PATIENCE_SECONDS, "the request")
        [pid] = courier.children._living
        assert not any(TOKEN in Path(f"/proc/{pid}/{part}").read_text() for part in ("cmdline", "environ"))
        assert courier.call(Secret(uptime.url)) == ""
        assert not sending.done()
        assert "within 0.2 s" in replace(courier, seconds=0.2).call(Secret(silent.url))


@pytest.mark.parametrize(("scheme", "offer"), [("smtp", "starttls"), ("smtps", "tls")])
@pytest.mark.slow
def test_a_mail_password_goes_only_to_a_verified_server(courier, tls, scheme, offer):
    trusting = replace(courier, environment=tls[1])
    with MailServer(**{offer: tls[0]}) as server:
        url = f"{scheme}://me:{TOKEN}@localhost:{server.port}?{ADDRESSES}"
        assert "certificate" in courier.send(Secret(url), MESSAGE)
        assert trusting.send(Secret(url), MESSAGE) == ""
        assert (server.logins, len(server.mails)) == (["me"], 1)
        refusal = trusting.send(Secret(url.replace(TOKEN, "typo")), MESSAGE)
    assert refusal == "the mail server refused the login; check user and password"


def test_mail_goes_unencrypted_only_on_request(courier):
    with MailServer() as server:
        url = f"smtp://127.0.0.1:{server.port}?{ADDRESSES}"
        assert "no STARTTLS" in courier.send(Secret(url), MESSAGE)
        assert courier.send(Secret(f"{url}&tls=no"), MESSAGE) == ""
    [mail] = server.mails
    assert (mail["Subject"], tuple(mail.get_content().splitlines())) == (MESSAGE.title, MESSAGE.lines)
    assert server.recipients == ["ops+mq@example.org", "b@example.org"]


def test_the_command_tries_both_urls_and_says_which_failed(monkeypatch, tmp_path, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REDIS_HOST", "127.0.0.1")  # chooses plain hosts; a test does not contact it
    for url, words in (("", "nothing was sent"), (TOKEN, "is not allowed")):
        monkeypatch.setenv(NOTIFY, url)
        assert run(["notify", "--test"]) == ExitCode.CONFIGURATION
        assert words in capsys.readouterr().err
    with Webhook() as hook, Webhook(404) as uptime:
        monkeypatch.setenv(NOTIFY, hook.url)
        monkeypatch.setenv(HEARTBEAT, uptime.url)
        assert run(["notify", "--test", "--json"]) == 1
    results = json.loads(capsys.readouterr().out)
    assert (results[NOTIFY]["delivered"], [post["event"] for post in hook.posts]) == (True, ["test"])
    assert "HTTP 404" in results[HEARTBEAT]["reason"]


def test_a_remark_that_begins_with_a_urls_name_does_not_stop_the_test(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REDIS_HOST", "127.0.0.1")
    (tmp_path / ".env").write_text(f"{HEARTBEAT}=\u201cunused\u201d\n")
    monkeypatch.setenv(HEARTBEAT, "")
    with Webhook() as hook:
        monkeypatch.setenv(NOTIFY, hook.url)
        assert run(["notify", "--test"]) == 0
