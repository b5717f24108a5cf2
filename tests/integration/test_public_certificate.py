"""A real member with a public certificate beside its own, on every listener that RabbitMQ brings."""

import json
import shutil
import ssl
from dataclasses import dataclass, replace
from pathlib import Path

import pika
import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.public_ca import PublicCa, served_serial

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
NAMES = ("mq.example.org", "*.brokers.example.org", "localhost")
PROTOCOLS, WEB_SERVERS = ("mqtt", "stomp", "stream"), ("prometheus", "web_mqtt", "web_stomp")
OF_VARIABLES = ("AMQPS", "MANAGEMENT_TLS", "HTTP_LOGIN")


@dataclass
class Member:
    cluster: Cluster
    public: PublicCa
    ca: Path
    own_certificate: Path
    ports: dict[str, int]
    serial: int

    def serials(self, name, ca, **options):
        return {served_serial((HOST, port), name, ca, **options) for port in self.ports.values()}

    def connect(self, *client_certificate):
        context = ssl.create_default_context(cafile=self.public.root)
        if client_certificate:
            context.load_cert_chain(*client_certificate)
        login = pika.PlainCredentials("admin", self.cluster.secret("admin"))
        options = pika.SSLOptions(context, NAMES[0])
        return pika.BlockingConnection(
            pika.ConnectionParameters(HOST, self.ports["AMQPS"], "/fog", login, ssl_options=options)
        )


def listeners(ports, plain_ports):
    yield from ("ssl_options.verify = verify_peer", "ssl_options.fail_if_no_peer_cert = false")
    for name in PROTOCOLS:
        yield from (f"{name}.listeners.tcp = none", f"{name}.listeners.ssl.1 = {HOST}:{ports[name]}")
    for name, plain in zip(WEB_SERVERS, plain_ports, strict=True):
        yield from (f"{name}.tcp.ip = {HOST}", f"{name}.tcp.port = {plain}", f"{name}.ssl.port = {ports[name]}")


@pytest.fixture(scope="module")
def member():
    cluster = Cluster(1)
    try:
        directory, names = cluster.demo.directory, (*OF_VARIABLES, *PROTOCOLS, *WEB_SERVERS)
        numbers = free_ports(len(names) + len(WEB_SERVERS), cluster.demo.ports())
        ports = dict(zip(names, numbers, strict=False))
        own = local.ensure(directory / "own", [Leaf("member", ("localhost", HOST, "rabbitmq"), True)])["member"]
        for path in (own.ca.parent, own.ca, own.cert):
            shutil.chown(path, cluster.owner.uid)
        public = PublicCa(directory / "öffentlich")
        serial = public.issue(*NAMES, is_rsa=True)
        with (directory / "rabbitmq.conf").open("a") as file:
            file.writelines(f"{line}\n" for line in listeners(ports, numbers[len(names) :]))
        plugins = ",".join(f"rabbitmq_{name}" for name in ("management", *PROTOCOLS, *WEB_SERVERS))
        (directory / "plugins").write_text(f"[{plugins}].\n")
        files = {"CA": own.ca, "CERT": own.cert, "KEY": own.key, "PUBLIC_CERT": public.cert, "PUBLIC_KEY": public.key}
        settings = {"RMQCLUSTER_TLS": "both", "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins")}
        settings |= {f"RMQCLUSTER_TLS_{name}": str(file) for name, file in files.items()}
        settings |= {f"RMQCLUSTER_{name}_PORT": str(ports[name]) for name in OF_VARIABLES}
        cluster.demo = replace(cluster.demo, settings=cluster.demo.settings | settings)
        cluster.form()
        yield Member(cluster, public, own.ca, own.cert, ports, serial)
    finally:
        cluster.close()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=lambda version: version.name)
def test_each_listener_chooses_by_the_name_that_a_client_asks_for(member, version):
    for name in ("mq.example.org", "MQ.Example.org", "one.brokers.example.org"):
        assert member.serials(name, member.public.root, version=version) == {member.serial}
    for name in ("localhost", "rabbitmq", HOST):  # an address is not sent as a name
        assert len(member.serials(name, member.ca, version=version) - {member.serial}) == 1


def test_client_certificates_are_verified_by_the_clusters_ca_alone(member, tmp_path):
    member.connect(member.own_certificate).close()
    client = member.public.issuing_into(tmp_path)
    client.issue(NAMES[0], usages=[ExtendedKeyUsageOID.CLIENT_AUTH])
    with pytest.raises((pika.exceptions.AMQPConnectionError, ssl.SSLError)):
        member.connect(client.cert, client.key)
    wait_until(lambda: member.cluster.logged(1, "Unknown CA"), PATIENCE_SECONDS, "the broker has said why")


def test_rabbitmqs_own_reports_and_ours_still_work(member):
    cluster = member.cluster
    for path in ("overview", "nodes"):
        assert cluster.api(1, f"/api/{path}")[0] == 200
    assert json.loads(cluster.ctl(1, "status", "--formatter", "json"))["listeners"]
    assert "rmqcluster_sni" not in cluster.ctl(1, "list", tool="rabbitmq-plugins")
    assert "public certificate valid 90 d" in cluster.cli(1, "status").stdout


def test_replaced_files_are_served_without_a_restart(member):
    with member.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        queue = channel.queue_declare("", exclusive=True).method.queue
        channel.basic_publish("", queue, b"before")
        member.serial = member.public.issue(*NAMES)
        member.cluster.ctl(1, "eval", "ssl:clear_pem_cache().")

        assert member.serials(NAMES[0], member.public.root) == {member.serial}
        assert channel.basic_get(queue)[2] == b"before"
