"""The printed lines make clients trust the cluster and the public CAs, and no other server."""

import shlex
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from rmqcluster.cli import connecting
from rmqcluster.cli.connecting import ClientAccess
from rmqcluster.cli.hosts import clients as host_clients
from rmqcluster.deploy.hosts.project import HostsProject
from rmqcluster.deploy.pki import client_trust, local
from rmqcluster.deploy.pki.model import Leaf, PemFiles
from tests.support.printed_lines import below, celery_setting, in_fresh_shell, python

PIKA = "import os, pika; pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL']))"
CELERY = """
import sys
from celery import Celery
settings = {}
exec(sys.argv[1], None, settings)
Celery("shop", config_source=settings).connection_for_write()._establish_connection()
"""
NODE = """
const url = new URL(process.env.AMQP_URL);
const link = require("tls").connect(url.port, url.hostname, () => link.end("AMQP"));
"""


@pytest.fixture
def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, PemFiles]:
    """The files of four servers. The CA of two of them stands in for the public ones."""
    leaves = [Leaf("public", ("127.0.0.1",)), Leaf("public of another name", ("example.org",))]
    files = local.ensure(tmp_path / "public", leaves)
    monkeypatch.setattr(client_trust, "SYSTEM_FILES", (files["public"].ca,))
    files |= local.ensure(tmp_path / "it's mine/tls", [Leaf("member", ("127.0.0.1",))])
    return files | local.ensure(tmp_path / "other", [Leaf("stranger", ("127.0.0.1",))])


@contextmanager
def listening(files: PemFiles, greetings: list[bytes]) -> Iterator[int]:
    """Accept one connection, and record what its client sends after the handshake. Yields the port."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert)

    def serve() -> None:
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as link:
            greetings.append(link.recv(4))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(120)
        thread = threading.Thread(target=serve)
        thread.start()
        yield listener.getsockname()[1]
        thread.join()


def printed(kind: str, ca: Path, port: int) -> list[str]:
    if kind == "hosts":
        settings = {"MEMBER_HOSTS": "127.0.0.1", "TLS": "1", "RMQCLUSTER_AMQPS_PORT": str(port)}
        settings |= {"MQ_APP1_USER": "app1", "MQ_APP1_PASS": "secret"}
        (ca.parents[1] / ".env").write_text("MQ_APP1_PASS=secret\n")
        access = host_clients.access(HostsProject(ca.parents[1], settings))
    else:
        access = ClientAccess([f"amqps://app1:secret@127.0.0.1:{port}/app1"], connecting.trust_file(ca, ca.parent))
    return "\n".join(access.paragraphs()).splitlines()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("client", "kind", "accepted"),
    [
        ("pika", "hosts", {"member", "public"}),
        ("node", "hosts", {"member", "public"}),
        ("celery", "stack", {"member", "public"}),
        ("celery", "hosts", {"member"}),
    ],
)
def test_a_client_accepts_only_the_right_servers(
    servers: dict[str, PemFiles], tmp_path: Path, client: str, kind: str, accepted: set[str]
) -> None:
    if client == "node" and not shutil.which("node"):
        pytest.skip("Node.js is not installed")
    greeted = set()
    for name, files in servers.items():
        greetings: list[bytes] = []
        with listening(files, greetings) as port:
            lines = printed(kind, servers["member"].ca, port)
            line = below("Connect Celery" if client == "celery" else "Connect any", lines)
            programs = {"pika": python(PIKA), "celery": python(CELERY, celery_setting(lines))}
            in_fresh_shell(f"{line}\n{programs.get(client, f'node -e {shlex.quote(NODE)}')}", tmp_path)
        greeted |= {name} if greetings == [b"AMQP"] else set()

    assert greeted == accepted


def test_the_file_follows_the_ca_whatever_this_shell_trusts(
    servers: dict[str, PemFiles], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new, public = (servers[name].ca for name in ("member", "stranger", "public"))
    monkeypatch.setenv("SSL_CERT_FILE", str(client_trust.write(old, tmp_path)))

    content = client_trust.write(new, tmp_path).read_bytes()

    assert [ca.read_bytes() in content for ca in (old, new, public)] == [False, True, True]


def test_a_ca_that_is_not_there_yet_replaces_no_trust(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    access = ClientAccess(["amqps://mq1"], connecting.trust_file(tmp_path / "ca.pem", tmp_path))

    assert list(access.environment()) == ["AMQP_URL"]
    assert "SSL_CERT_FILE is left out" in capsys.readouterr().err
