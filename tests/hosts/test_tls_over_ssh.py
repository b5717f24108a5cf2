"""The certificates of a cluster that `up` deploys to real hosts with only TLS. Its first ones expire within minutes."""

import shutil
import ssl
from contextlib import suppress

import pika
import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.public_ca import PublicCa, served_serial
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3")
LIFE_SECONDS = 180
WITH_SHORT_LIFE = f"""
import datetime, runpy
from rmqcluster.deploy.pki import issuing
issuing.LEAF_LIFE = datetime.timedelta(seconds={LIFE_SECONDS})
runpy.run_module("rmqcluster", run_name="__main__")
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    top = tmp_path_factory.mktemp("workstation")
    with systemd_hosts(NAMES) as testbed:
        shop = Workstation(testbed, install(top), top / "shop")
        shop.type("init", "--hosts", ",".join(NAMES))
        yield shop


def accepted(shop, ca):
    """Return the hosts whose certificate a client with this CA accepts."""
    names = []
    for name, host in shop.hosts.items():
        with suppress(ssl.SSLCertVerificationError):
            served_serial((host.address, 5671), name, ca)
            names.append(name)
    return tuple(names)


def test_expired_certificates_are_renewed(shop, monkeypatch):
    ca = shop.directory / "tls/ca.pem"
    with monkeypatch.context() as patch:
        patch.setattr(shop, "program", ["-c", WITH_SHORT_LIFE])
        with shop.start("up") as first_run:
            output, _ = first_run.communicate()
    if first_run.returncode and "expired" in output:
        pytest.skip("the expiry came before the cluster had started")
    assert first_run.returncode == 0, output
    wait_until(lambda: not accepted(shop, ca), LIFE_SECONDS + PATIENCE_SECONDS, "the certificates expire")

    assert "together: their certificate has expired" in shop.type("up", "--yes")

    assert accepted(shop, ca) == NAMES


def test_the_ca_is_replaced_without_a_full_stop(shop, tmp_path):
    shop.type("up", "--yes")
    ca = shop.directory / "tls/ca.pem"
    old_ca = shutil.copy(ca, tmp_path)

    for outcome in ("Change 1 of 3 is done", "Change 2 of 3 is done", "in place of the old one"):
        assert outcome in shop.type("rotate", "ca")  # a full stop would need --yes
        assert accepted(shop, ca) == NAMES

    assert accepted(shop, old_ca) == ()
    assert ca.read_text().count("BEGIN CERTIFICATE") == 1


def test_an_application_connects_as_the_manual_says_and_gets_three_copies(shop):
    shop.type("up", "--yes")
    password = shop.project.variables["MQ_APP1_PASS"]
    parameters = pika.URLParameters(f"amqps://app1:{password}@{shop.hosts['mq1'].address}:5671/app1")
    parameters.ssl_options = pika.SSLOptions(ssl.create_default_context(cafile=shop.directory / "tls/ca.pem"), "mq1")

    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"first")
        assert channel.basic_get("orders", auto_ack=True)[2] == b"first"

    listing = shop.type("shell", "rabbitmq", "--", "rabbitmqctl", "list_queues", "-p", "app1", "name", "members")
    [row] = (line for line in listing.splitlines() if line.startswith("orders"))
    assert all(f"rabbit@{name}" in row for name in NAMES)


def test_a_new_application_and_renewed_certificates_restart_no_member(shop):
    shop.type("up", "--yes")
    ca = shop.directory / "tls/ca.pem"
    before = shop.invocations()

    def serials():
        return {served_serial((host.address, 5671), name, ca) for name, host in shop.hosts.items()}

    old_serials = serials()
    shop.set(MQ_APP2_USER="blog", MQ_APP2_VHOST="blog", MQ_APP2_PASS="the-blogs-first-password")
    assert "add account blog" in shop.type("up")
    assert "did not confirm" not in shop.type("rotate", "MQ_APP2_PASS", "certificates")

    assert old_serials.isdisjoint(serials())
    assert "blog at" in shop.type("doctor", "--connect", "--account", "blog")
    assert "up to date" in shop.type("up")
    assert shop.invocations() == before


def test_the_operators_certificate_and_a_public_one_are_served(shop):
    company = PublicCa(shop.directory / "company")
    company.issue(*NAMES, usages=(ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH))
    public = PublicCa(shop.directory / "public")
    serial = public.issue("mq.example.org", is_rsa=True)
    shop.type("down", "--yes")
    shop.set(TLS_CA=str(company.root), TLS_CERT=str(company.cert), TLS_KEY=str(company.key), **public.variables)

    shop.type("up")

    assert accepted(shop, company.root) == NAMES
    for host in shop.hosts.values():
        assert served_serial((host.address, 5671), "mq.example.org", public.root) == serial
