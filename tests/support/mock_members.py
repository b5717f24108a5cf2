"""Mock members behind a real HAProxy with the product's configuration."""

import socket
import threading
from contextlib import contextmanager, suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer

from rmqcluster.broker.conf.haproxy import ProxyListener, ProxyMember, ProxySetup
from rmqcluster.cluster.core.admission import AGENT_REQUEST, ProxyAdmission
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.proxy_rig import running_proxy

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
    """Three members, each with one client on each of two listeners. `adapt` changes the proxy's setup."""

    def __init__(self, ends, adapt=lambda setup: setup):
        self.questions = []
        self.members = {number: MockMember(ends, self.questions) for number in (1, 2, 3)}
        mocks = {f"rmq{number}": mock for number, mock in self.members.items()}
        members = [ProxyMember(name, HOST, mock.management_port, mock.http_port) for name, mock in mocks.items()]
        client_ports = {name: mock.client_port for name, mock in mocks.items()}
        ports = dict(zip(("amqp", "mqtt"), free_ports(2), strict=True))
        listeners = [ProxyListener(name, port, client_ports) for name, port in ports.items()]
        self.proxy = ends.enter_context(running_proxy(adapt(ProxySetup(members, listeners, bind=HOST))))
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
