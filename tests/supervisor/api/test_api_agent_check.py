"""HAProxy's agent check is answered whenever it arrives, and needs no thread if it is there at once."""

import socket
import threading

import pytest

from rmqcluster.cluster.core.admission import AGENT_REQUEST
from rmqcluster.supervisor.api.answers import TEXT, Answer
from rmqcluster.supervisor.api.http_server import HttpServer
from tests.support.common import PATIENCE_SECONDS

LINE = f"{AGENT_REQUEST}\n".encode()


def answer_to(early, late):
    """Send one part before the server accepts the connection, and the other afterwards."""
    accepting = threading.current_thread()

    def for_proxy():
        return "at once" if threading.current_thread() is accepting else "on a thread"

    with (
        HttpServer(("127.0.0.1", 0), lambda _: Answer(200, TEXT, "a page\n"), None, for_proxy=for_proxy) as server,
        socket.create_connection(server.server_address, PATIENCE_SECONDS) as client,
        client.makefile("rb") as answer,
    ):
        client.sendall(early)
        connection, address = server.get_request()
        connection.recv(len(early), socket.MSG_PEEK | socket.MSG_WAITALL)
        server.process_request(connection, address)
        if late:
            client.sendall(late)
        return answer.read()


@pytest.mark.parametrize(
    ("arrived", "answer"), [(len(LINE), b"at once\n"), (3, b"on a thread\n"), (0, b"on a thread\n")]
)
def test_an_agent_check_is_answered(arrived, answer):
    assert answer_to(LINE[:arrived], LINE[arrived:]) == answer


def test_an_early_request_loses_no_byte():
    assert answer_to(b"GET /livez HTTP/1.0\r\n\r\n", b"").endswith(b"a page\n")
