"""A member's TLS without a broker: its files, its listeners, its flags, and HTTPS to a stand-in for the API."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from rmqcluster.base.config.settings import Paths, TlsMode, TlsSettings
from rmqcluster.base.config.tls_context import server_context
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.broker.conf import distribution, review
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf.endpoints import amqps_port
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.cluster.core.risks import TlsState
from rmqcluster.deploy.pki import issuing, local
from rmqcluster.deploy.pki.model import Leaf
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, ConfigurationError
from rmqcluster.supervisor.agent.watches import CertificateWatch
from tests.support.builders.broker_given import SETTINGS

DAY = 86400


def issued(directory, *hosts, is_client=True, mode=TlsMode.ONLY):
    files = local.ensure(directory, [Leaf("member", hosts or ("one",), is_client)], renew=True)["member"]
    return TlsSettings(mode, files.ca, files.cert, files.key)


@pytest.fixture
def member(tmp_path):
    names = ("rabbitmq.conf", "conf.d", "enabled_plugins", "definitions.json", "advanced.config")
    paths = Paths(tmp_path, tmp_path, *(tmp_path / name for name in names))
    env_file = (("RABBITMQ_CONF_ENV_FILE", str(tmp_path / "env.conf")),)
    return replace(SETTINGS, paths=paths, tls=issued(tmp_path / "pki"), variables=env_file)


def with_mode(member, mode):
    return replace(member, tls=replace(member.tls, mode=mode))


def effective(member, operators="", version="4.2.5"):
    """The broker's settings, and the warnings."""
    member.paths.config_file.write_text(operators)
    directory = member.paths.home / "written"
    conf.write(directory, member, review.generated(member, version))
    lines = "".join((directory / name).read_text() for name in (conf.OPERATORS, conf.GENERATED)).splitlines()
    return dict(line.split(" = ") for line in lines if " = " in line), review.files(member, version).warnings


def refusal(member, **files):
    with pytest.raises(ConfigurationError) as raised:
        review.check_tls(replace(member, tls=replace(member.tls, **files)), member.host)
    return str(raised.value)


def test_files_that_peers_would_refuse_stop_the_start(member, tmp_path, monkeypatch):
    review.check_tls(member, member.host)
    other, junk = issued(tmp_path / "other"), tmp_path / "junk"
    junk.write_text("hello")
    assert "belongs to another certificate" in refusal(member, key=other.key)
    assert "RMQCLUSTER_TLS_KEY" in refusal(member, key=junk)
    assert "RMQCLUSTER_TLS_KEY" in refusal(member, key=tmp_path / "absent")
    assert "RMQCLUSTER_TLS_CA" in refusal(member, ca=junk)
    junk.write_text(member.tls.ca.read_text(), "utf-8-sig")
    assert "byte order mark" in refusal(member, ca=junk)
    assert "is not verified by" in refusal(member, ca=other.ca)
    assert "is not valid for one" in refusal(replace(member, tls=issued(tmp_path / "pki", "two")))
    assert "clientAuth" in refusal(replace(member, tls=issued(tmp_path / "pki", is_client=False)))
    review.check_tls(with_mode(member, TlsMode.BOTH), member.host)  # only a server there
    by_wildcard = replace(member, node="rabbit@one.example.org", tls=issued(tmp_path / "pki", "*.example.org"))
    assert "wildcard" in refusal(by_wildcard)
    monkeypatch.setattr(issuing, "LEAF_LIFE", timedelta(hours=-1))
    assert "has expired" in refusal(replace(member, tls=issued(tmp_path / "pki")))


@pytest.mark.ci
def test_a_member_with_a_wrong_key_exits_before_it_touches_its_volume(member, tmp_path):
    environment = {"RABBITMQ_ERLANG_COOKIE": "c", "RABBITMQ_MNESIA_BASE": str(tmp_path / "home" / "mnesia")}
    environment |= {"RMQCLUSTER_TLS": "both", "RMQCLUSTER_TLS_KEY": str(tmp_path / "absent")}
    environment |= {"RMQCLUSTER_TLS_CA": str(member.tls.ca), "RMQCLUSTER_TLS_CERT": str(member.tls.cert)}
    environment |= {"RABBITMQ_CONFIG_FILE": os.devnull, "PYTHONPATH": os.pathsep.join(sys.path)}
    argv = [sys.executable, "-m", "rmqcluster", "entrypoint"]
    done = subprocess.run(argv, env=environment, cwd="/", capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "refused RMQCLUSTER_TLS_" in done.stdout + done.stderr) == (78, True), done
    assert not (tmp_path / "home").exists()


def test_days_left_follow_the_files_and_ignore_unrelated_cas(member, tmp_path, monkeypatch):
    monkeypatch.setattr(issuing, "AUTHORITY_LIFE", timedelta(days=5))
    with member.tls.ca.open("ab") as bundle:
        bundle.write(issued(tmp_path / "unrelated").ca.read_bytes())
    now = [time.time()]
    watch = CertificateWatch(member.tls, lambda: now[0])

    def seen():
        watch.step()
        return watch.state

    assert seen() == TlsState("only", 36499, 72999, expiring=(), expired=())
    now[0] += 40_000 * DAY
    assert seen() == TlsState("only", 0, 32999, expiring=("certificate",), expired=("certificate",))
    monkeypatch.setattr(issuing, "LEAF_LIFE", timedelta(days=40_700))
    issued(tmp_path / "pki")
    assert seen().certificate_days in (699, 700)
    member.tls.cert.write_text("-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n")
    assert seen() == TlsState("only", None, None)


def test_both_opens_tls_ports_beside_the_plain_ones_and_on_their_addresses(member):
    operators = "management.tcp.ip = 10.0.0.1\nmqtt.listeners.tcp.a = ::1:1883\nstomp.listeners.ssl.a = 7\n"
    found, warnings = effective(with_mode(member, TlsMode.BOTH), operators + "ssl_options.verify = verify_peer\n")
    wanted = {"listeners.ssl.default": "5671", "management.ssl.port": "15671", "management.tcp.port": "15672"}
    wanted |= {"management.ssl.ip": "10.0.0.1", "mqtt.listeners.ssl.default": "::1:8883"}
    assert (wanted | {"ssl_options.verify": "verify_peer"}).items() <= found.items()
    assert ("stomp.listeners.ssl.default" in found, "none" in map(found.get, ["listeners.tcp"])) == (False, False)
    assert warnings == distribution.flags(with_mode(member, TlsMode.BOTH).tls) == []


def test_only_leaves_no_plain_port_and_names_each_setting_that_it_overrides(member):
    keys = ["listeners.tcp.default", "management.tcp.port", "prometheus.tcp.port", "web_stomp.port"]
    keys += ["management.listener.port", "management.ssl.port", "ssl_options.certfile", "listeners.ssl.default"]
    found, warnings = effective(member, "".join(f"{key} = 1\n" for key in keys))
    assert {value for key, value in found.items() if "tcp" in key.split(".") or key in keys[:5]} == {"none"}
    assert (found["management.ssl.port"], found["ssl_options.certfile"]) == ("15671", str(member.tls.cert))
    assert [sum(f"line {line}:" in one for one in warnings) for line in range(1, len(keys) + 1)] == [1] * len(keys)
    assert "prometheus.tcp.listener" not in effective(member, version="3.10.8")[0]


@pytest.mark.parametrize(
    ("name", "content", "words"),
    [
        ("advanced.config", "[{rabbit, [{tcp_listeners, [5672]}]}].", "rabbit.tcp_listeners is refused"),
        ("enabled_plugins", "[rabbitmq_web_mqtt_examples].", "has only a plain port"),
        ("env.conf", 'SERVER_ADDITIONAL_ERL_ARGS="-pa x\n -proto_dist inet6_tcp"', "-proto_dist is refused"),
    ],
)
def test_what_would_keep_something_plain_is_refused(member, name, content, words):
    (member.paths.home / name).write_text(content)
    assert words in refusal(member)
    review.check_tls(with_mode(member, TlsMode.BOTH), member.host)


def test_tools_get_the_flags_once(member, tmp_path):
    ours = distribution.tool_arguments(member.tls)
    (tmp_path / "env.conf").write_text(f'# -proto_dist\nCTL_ERL_ARGS="{ours}"\n')
    for given in ("+S 1", f"+S 1 {ours}"):
        mine = replace(member, variables=(*member.variables, (distribution.TOOL_ARGUMENTS, given)))
        review.check_tls(mine, mine.host)
        assert tool_environment(mine, {})[distribution.TOOL_ARGUMENTS] == f"+S 1 {ours}"
    assert "ERL_AFLAGS: -proto_dist" in refusal(replace(member, variables=(("ERL_AFLAGS", "-proto_dist inet_tls"),)))
    assert "Erlang cannot be given" in refusal(replace(member, tls=issued(tmp_path / "a b")))


class Api(BaseHTTPRequestHandler):
    """Answers with the client's port, which tells its connections apart."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = json.dumps(self.client_address[1]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.path == "/hang" else body)
        self.close_connection = self.path == "/last"

    def log_message(self, *_):
        """Nothing."""


@contextmanager
def serving(tls):
    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        server.socket = server_context(tls).wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def test_probes_keep_their_connection_and_replace_it_when_it_ends(member):
    with serving(member.tls) as port:
        api = ManagementApi(replace(member, tls=replace(member.tls, management_port=port)))
        first, second, third = (api.ask_own(path, 10) for path in ("/", "/last", "/"))
        assert first == second != third
        with pytest.raises(BrokerUnavailable, match="in time"):
            api.ask_own("/hang", 0.2)
        assert api.ask_own("/", 10) != third


@pytest.mark.parametrize(("authority", "name"), [("other", "one"), ("pki", "two")])
def test_no_password_goes_to_another_ca_or_name(member, tmp_path, authority, name):
    with serving(issued(tmp_path / authority, name)) as port:
        api = ManagementApi(replace(member, tls=replace(member.tls, management_port=port)))
        with pytest.raises(BrokerRefused, match="certificate verify failed"):
            api.ask_own("/", 10)


def test_tls_by_hand_is_spoken_without_any_setting_of_ours(member, tmp_path):
    """The broker's own certificate identifies it, whatever names it has."""
    public, plain = issued(tmp_path / "public", "mq.example.org"), replace(member, tls=TlsSettings())

    def ask(port):
        lines = f"management.ssl.port = {port}\nmanagement.ssl.certfile = {public.cert}\n"
        member.paths.config_file.write_text(f"{lines}listeners.tcp = none\nlisteners.ssl.default = 10.0.0.1:5999\n")
        return ManagementApi(plain).ask_own("/", 10)

    with serving(public) as port:
        assert isinstance(ask(port), int)
    with serving(member.tls) as port, pytest.raises(BrokerRefused):
        ask(port)
    assert amqps_port(plain) == 5999
