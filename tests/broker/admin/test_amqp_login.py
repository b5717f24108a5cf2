"""The handshake of the login check, against a scripted server whose frames pika makes and reads."""

import socket
import threading
from contextlib import suppress

import pytest
from pika import frame, spec

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.admin import amqp_login
from rmqcluster.broker.admin.amqp_login import LoginAccount, LoginAddress, log_in
from tests.support.common import PATIENCE_SECONDS

HOST = "127.0.0.1"
ACCOUNT = LoginAccount("app", Secret("pässword"), "/fog")
Connection = spec.Connection


def method(content):
    return frame.Method(0, content).marshal()


def start(mechanisms="PLAIN AMQPLAIN"):
    return method(Connection.Start(server_properties={"product": "RabbitMQ"}, mechanisms=mechanisms))


def close(code, reason):
    return method(Connection.Close(code, reason, 10, 40))


TUNE = method(Connection.Tune(2047, 131072, 60))
LOGGED_IN = [start(), TUNE, b""]  # nothing answers `tune-ok`


def attempt(answers, account=ACCOUNT, *, stays_silent=False):
    """The server answers each thing that it reads with the next of `answers`. Returns the result and what it read."""
    received = []

    def serve():
        with suppress(OSError), listener.accept()[0] as client, client.makefile("rb") as stream:
            stream.read(8)
            for answer in answers:
                client.sendall(answer)
                if header := stream.read(7):
                    received.append(frame.decode_frame(header + stream.read(int.from_bytes(header[3:]) + 1))[1].method)
            if stays_silent:
                stream.read()

    with socket.create_server((HOST, 0)) as listener:
        server = threading.Thread(target=serve)
        server.start()
        seconds = 0.5 if stays_silent else PATIENCE_SECONDS
        result = log_in(LoginAddress(HOST, listener.getsockname()[1]), account, seconds)
        server.join()
    return result, received


def test_it_logs_in_and_closes_in_order():
    result, received = attempt([*LOGGED_IN, method(Connection.OpenOk()), method(Connection.CloseOk())])
    assert result.outcome == "accepted"
    start_ok, tune_ok, opening, closing = received
    assert start_ok.response == "\0app\0pässword".encode()
    assert start_ok.client_properties["capabilities"] == {"authentication_failure_close": True}
    assert (tune_ok.frame_max, opening.virtual_host, closing.reply_code) == (131072, "/fog", 200)


@pytest.mark.parametrize(
    ("answers", "outcome"),
    [
        ([], "dropped"),
        ([b"HTTP/1.1 400 Bad Request\r\n\r\n"], "refused"),
        ([b"AMQP\x03\x01\x00\x00"], "refused"),
        ([b"\x01\x00\x00\x00\x00\x00\x04\x00\x0a\x00\x0a\xce"], "refused"),
        ([b"\x01\x00\x00\x00\x00\x00\x00\xce"], "refused"),
        ([start("")], "refused"),
        ([start("EXTERNAL AMQPLAIN")], "no-passwords"),
        ([start()], "dropped"),
        ([start(), close(403, "ACCESS_REFUSED - Login was refused")], "denied"),
        ([*LOGGED_IN, close(530, "NOT_ALLOWED - access to vhost '/fog' refused for user 'app'")], "denied"),
        ([*LOGGED_IN, close(530, "connection refused: node connection limit (0) is reached")], "refused"),
        ([*LOGGED_IN, close(530, "connection refused: node connection limit (10) is reached")], "full"),
        ([*LOGGED_IN, close(530, "refused for user 'app': user connection limit (0) is reached")], "full"),
        ([*LOGGED_IN, close(530, "refused for user 'app': connection limit cannot be queried, timeout")], "full"),
        ([*LOGGED_IN, close(541, "refused for user 'app': vhost '/fog' is down")], "vhost-down"),
        ([*LOGGED_IN, close(530, "negotiated frame_max = 1024 is lower than the minimum\x1b[2J")], "refused"),
    ],
)
def test_each_end_has_its_outcome_and_names_no_account(answers, outcome):
    result, _ = attempt(answers)
    assert result.outcome == outcome
    assert "'app'" not in result.detail
    assert result.detail.isprintable()


@pytest.mark.parametrize(("prompt_share", "outcome"), [(1000, "hangs"), (0, "silent")])
def test_only_a_broker_that_greets_promptly_blames_its_backend(monkeypatch, prompt_share, outcome):
    monkeypatch.setattr(amqp_login, "PROMPT_SHARE", prompt_share)
    result, received = attempt([start()], stays_silent=True)
    assert result.outcome == (outcome if received else "silent")  # a slow machine may miss even the greeting


def test_without_an_account_only_the_greeting_is_read():
    result, received = attempt([start()], None)
    assert (result.outcome, received) == ("no-account", [])


def test_a_port_without_a_listener_is_closed():
    with socket.socket() as bound:
        bound.bind((HOST, 0))
        assert log_in(LoginAddress(HOST, bound.getsockname()[1]), ACCOUNT).outcome == "closed"
