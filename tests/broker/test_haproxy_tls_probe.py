"""The proxy's probe of a management port with TLS: a real HAProxy, in front of Erlang's own TLS listeners."""

import csv
import signal
import ssl
import subprocess
from contextlib import contextmanager

import pytest

from rmqcluster.broker.conf import tls_hello
from rmqcluster.broker.conf.haproxy import ProxyListener, ProxyMember, ProxySetup
from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.proxy_rig import running_proxy

RETRY_REQUEST = bytes.fromhex("cf21ad74e59a6111")  # how the "random" of a HelloRetryRequest begins
# Each listener's options, by the name of its member. The last has no cipher that clients offer.
OPTIONS = {
    "rmq1": "",
    "rmq2": "{versions, ['tlsv1.3']}, {verify, verify_peer}, {fail_if_no_peer_cert, true},",
    "rmq3": "{versions, ['tlsv1.2']},",
    "rmq4": "{versions, ['tlsv1.3']}, {ciphers, \"TLS_AES_128_CCM_8_SHA256\"}, {log_level, none},",
}
SOUND = {"rmq1", "rmq2", "rmq3"}
LISTEN = """
    {ok, _} = application:ensure_all_started(ssl),
    Accept = fun Again(Listener) ->
        {ok, Socket} = ssl:transport_accept(Listener),
        spawn(fun() -> Again(Listener) end),
        ssl:handshake(Socket)
    end,
    Listen = fun(Port, Options) ->
        Chosen = lists:ukeysort(1, [{ip, loopback}, {backlog, 128} | Options]),
        {ok, Listener} = ssl:listen(Port, Chosen),
        spawn(fun() -> Accept(Listener) end)
    end,
"""
UNTIL_INPUT_ENDS = 'io:format("listening~n"), io:get_line(""), logger_std_h:filesync(default), halt().'


@pytest.fixture
def files(tmp_path):
    return local.ensure(tmp_path, [Leaf("member", ("localhost",))])["member"]


def test_a_server_with_tls_1_3_only_asks_for_a_key(files):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    incoming.write(tls_hello.client_hello())

    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing, server_side=True).do_handshake()

    answer = outgoing.read()
    assert answer.startswith(tls_hello.ANSWER_START)
    assert RETRY_REQUEST in answer


@contextmanager
def listening(files, ports):
    shared = f'{{cacertfile, "{files.ca}"}}, {{certfile, "{files.cert}"}}, {{keyfile, "{files.key}"}}'
    listeners = "".join(f"Listen({ports[name]}, [{options} {shared}]), " for name, options in OPTIONS.items())
    argv = ["erl", "+S", "1", "-noshell", "-eval", f"{LISTEN} {listeners} {UNTIL_INPUT_ENDS}"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=files.ca.parent) as erl:
        try:
            assert erl.stdout.readline() == "listening\n"
            yield erl
        finally:
            erl.kill()


def await_passing(proxy, names):
    def has_result():
        rows = csv.DictReader(proxy.ask("show stat").removeprefix("# ").splitlines())
        probes = {row["svname"]: row for row in rows if row["pxname"] == "probes" and row["svname"] in OPTIONS}
        return all(
            row["check_status"].endswith("L7OK") if name in names else row["status"].startswith("DOWN")
            for name, row in probes.items()
        ) and len(probes) == len(OPTIONS)

    wait_until(has_result, PATIENCE_SECONDS, f"exactly {names} pass the probe")


@pytest.mark.ci
@pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")
def test_only_a_running_listener_that_can_serve_passes_and_it_logs_nothing(files, needs_erlang):
    *member_ports, closed_port, proxy_port = free_ports(len(OPTIONS) + 2)
    ports = dict(zip(OPTIONS, member_ports, strict=True))
    members = [ProxyMember(name, HOST, port, closed_port) for name, port in ports.items()]
    setup = ProxySetup(members, [ProxyListener("amqp", proxy_port, ports)], is_management_tls=True, bind=HOST)

    with listening(files, ports) as erl, running_proxy(setup) as proxy:
        await_passing(proxy, SOUND)
        erl.send_signal(signal.SIGSTOP)
        await_passing(proxy, set())
        erl.send_signal(signal.SIGCONT)
        await_passing(proxy, SOUND)

        assert erl.communicate("", PATIENCE_SECONDS)[0] == ""
