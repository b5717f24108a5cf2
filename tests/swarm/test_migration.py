"""A stock broker with TLS moves into a stack that has only TLS, while the command and a member are killed."""

import socket
import socketserver
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress
from selectors import EVENT_READ, DefaultSelector

import pytest

from tests.support import migration_rig as rig
from tests.support import stock
from tests.support.certificates import Authority
from tests.support.common import rabbitmq_of
from tests.support.swarm.stack import NAME, Stack
from tests.swarm.swarm_site import SwarmSite

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]
CHUNK_BYTES = 65536  # more than a TLS record, so that nothing stays unread behind the selector


class MigrationSite(SwarmSite):
    doors = ()

    def addresses(self):
        return self.doors

    def migrate(self, *words, code=0):
        done = self.stack.run_swarm("migrate", *words)
        print(done.stdout[:3000], done.stderr, flush=True)
        assert done.returncode == code
        return done.stdout

    def migrating(self, *words):
        return self.in_background(self.stack.command(["migrate", *words], self.place), subprocess.Popen.kill)

    def status(self):
        return self.stack.run_swarm("status").stdout

    def forwarding_member(self):
        host = self.stack.swarm.manager
        for node in self.driver.nodes():
            container = self.stack.container(node.partition("@")[2], host)
            if (
                "migration.forwarder"
                in host.run("docker", "exec", container, "sh", "-c", "cat /proc/[0-9]*/cmdline").stdout
            ):
                return node
        raise AssertionError("no member forwards")


@contextmanager
def plain_door(server, context):
    """The ordinary clients speak no TLS."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), DefaultSelector() as selector, connected() as secure:
                selector.register(self.request, EVENT_READ, secure)
                selector.register(secure, EVENT_READ, self.request)
                secure.sendall(self.request.recv(CHUNK_BYTES))
                while data := (key := selector.select()[0][0]).fileobj.recv(CHUNK_BYTES):
                    key.data.sendall(data)

    def connected():
        return context.wrap_socket(socket.create_connection((server.host, server.port)), server_hostname=server.name)

    with socketserver.ThreadingTCPServer((stock.LOOPBACK, 0), Relay) as door:
        door.daemon_threads = True
        threading.Thread(target=door.serve_forever, daemon=True).start()
        try:
            yield door.server_address
        finally:
            door.shutdown()


def test_a_broker_moves_in_under_traffic(single, tmp_path_factory, monkeypatch):
    place, authority = tmp_path_factory.mktemp("place"), Authority(tmp_path_factory.mktemp("ca"), "old-ca")
    stack = Stack(single, tmp_path_factory.mktemp("stack"), TASKS="no")
    monkeypatch.setenv("RMQCLUSTER_SOURCE_PASSWORD", stock.PASSWORD)
    monkeypatch.chdir(place)
    stack.set(TLS="1")
    stack.init(place)
    stack.succeeds("up", "--yes")
    with ExitStack() as held:
        bridge = single.bridge_address
        source = held.enter_context(stock.stock_brokers(rabbitmq_of("3.13"), host=bridge, authority=authority))
        site = MigrationSite(stack, held.enter_context(stack.driver()))
        site.await_healthy()
        servers = site.driver.servers()
        site.doors = [held.enter_context(plain_door(server, servers.tls)) for server in servers.listed]
        site.migrate("--from", source.url, "--plan", code=69)

        rig.moves_in(site, source, "--ca", str(authority.certificate), backlog=100_000)

        assert stock.PASSWORD not in single.manager.run("docker", "service", "logs", f"{NAME}_rabbitmq1").stdout
