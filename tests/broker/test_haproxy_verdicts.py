"""The product's configuration on a real HAProxy, in front of mock members: who gets new clients, and who loses them."""

import socket
import threading
from contextlib import ExitStack, contextmanager, suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from rmqcluster.broker.conf.haproxy import ProxyListener, ProxyMember, ProxySetup
from rmqcluster.cluster.core.admission import AGENT_REQUEST, ProxyAdmission
from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.proxy_rig import running_proxy

pytestmark = [pytest.mark.ci, pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")]
SILENT = None


class MockMember:
    """Its port for clients echoes each line. The others answer with the statuses that the test sets."""

    def __init__(self, ends, questions):
        self.management_status = 200
        self.witness_status = 200
        self.dropped = None  # the member about which it answers 410 in any case
        self.admission = ProxyAdmission.OPEN
        self._questions = questions
        self.client_port, self.management_port, self.http_port = (
            ends.enter_context(serving(handle)) for handle in (self._echo, self._manage, self._supervise)
        )

    def _echo(self, request):
        for line in request.rfile:
            request.wfile.write(line)

    def _manage(self, request):
        request.rfile.readline()
        answer(request, self.management_status)

    def _supervise(self, request):
        line = request.rfile.readline().decode().strip()
        if line == AGENT_REQUEST:
            request.wfile.write(f"{self.admission}\n".encode())
        elif line:
            self._questions.append(line.split()[1])
            answer(request, 410 if f"member={self.dropped}" in line else self.witness_status)


def answer(request, status):
    while request.rfile.readline().strip():
        pass
    if status is SILENT:
        request.rfile.read()
    else:
        request.wfile.write(f"HTTP/1.0 {status} Status\r\nContent-Length: 0\r\n\r\n".encode())


@contextmanager
def serving(handle):
    class Handler(StreamRequestHandler):
        def handle(self):
            with suppress(ConnectionError):
                handle(self)

    with ThreadingTCPServer((HOST, 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


class Scene:
    """Three members, each with one client on each of two listeners."""

    def __init__(self, ends):
        self.questions = []
        self.members = {number: MockMember(ends, self.questions) for number in (1, 2, 3)}
        mocks = {f"rmq{number}": mock for number, mock in self.members.items()}
        members = [ProxyMember(name, HOST, mock.management_port, mock.http_port) for name, mock in mocks.items()]
        client_ports = {name: mock.client_port for name, mock in mocks.items()}
        ports = dict(zip(("amqp", "mqtt"), free_ports(2), strict=True))
        listeners = [ProxyListener(name, port, client_ports) for name, port in ports.items()]
        self.proxy = ends.enter_context(running_proxy(ProxySetup(members, listeners, bind=HOST)))
        self.clients = []
        for port in 3 * list(ports.values()):
            self.clients.append(ends.enter_context(socket.create_connection((HOST, port), PATIENCE_SECONDS)))
            assert is_served(self.clients[-1])

    def witnesses_answer(self, status):
        for member in self.members.values():
            member.witness_status = status

    def await_questions(self, count):
        awaited = len(self.questions) + count
        wait_until(lambda: len(self.questions) >= awaited, PATIENCE_SECONDS, "the proxy asks witnesses")

    def served(self):
        return sum(map(is_served, self.clients))


def is_served(client):
    with suppress(ConnectionError):
        client.sendall(b"\n")
        return client.recv(1) == b"\n"
    return False


@pytest.fixture
def scene():
    with ExitStack() as ends:
        yield Scene(ends)


def test_only_a_witness_ends_the_clients_of_a_silent_member(scene):
    scene.members[3].management_status = SILENT
    scene.proxy.await_open(1, 2)
    for status in (200, 404, 503, SILENT):
        scene.witnesses_answer(status)
        scene.await_questions(1)
    scene.witnesses_answer(200)
    scene.await_questions(1)
    assert scene.served() == 6
    assert scene.questions[-1] == "/dropped?member=rmq3&clients=2"

    scene.witnesses_answer(410)
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")
    scene.members[3].management_status = 200
    scene.proxy.await_open(1, 2, 3)
    assert scene.served() == 4


def test_a_full_or_drained_member_keeps_its_clients_and_gets_no_more(scene):
    scene.members[2].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.members[3].management_status = 405  # any answer is a sign of life
    scene.proxy.await_open(1, 3)
    assert scene.served() == 6
    assert not any("rmq2" in question for question in scene.questions)

    scene.members[2].admission = ProxyAdmission.OPEN
    scene.proxy.await_open(1, 2, 3)


def test_all_members_get_clients_while_none_passes_its_probe(scene):
    scene.members[3].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.proxy.await_open(1, 2)
    scene.members[1].management_status = scene.members[2].management_status = SILENT
    scene.proxy.await_open(1, 2, 3)

    scene.members[1].management_status = 200
    scene.proxy.await_open(1)
    assert scene.served() == 6


def test_a_member_without_a_majority_loses_its_clients_once_the_others_have_dropped_it(scene):
    scene.members[3].admission = ProxyAdmission.DISCONNECT
    scene.await_questions(2)
    assert scene.served() == 6

    scene.witnesses_answer(410)
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")


def test_a_dropped_member_loses_its_clients_although_no_other_gets_new_ones(scene):
    scene.members[1].admission = ProxyAdmission.NO_NEW_CLIENTS
    scene.members[2].management_status = scene.members[3].management_status = SILENT
    scene.await_questions(6)
    assert scene.served() == 6

    scene.members[1].dropped = scene.members[2].dropped = "rmq3"
    wait_until(lambda: scene.served() == 4, PATIENCE_SECONDS, "its clients are disconnected")
    scene.proxy.await_open(1, 2)
    scene.await_questions(6)
    assert scene.served() == 4
