"""A real demo whose certificates or CA expire, while it runs or while it is stopped."""

from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta

import pika
import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.retry import Retry
from rmqcluster.cluster.store.reconfigure import configure
from rmqcluster.deploy.demo import acts, layout, services, state, tls, watch
from rmqcluster.deploy.pki import issuing, local, pem
from rmqcluster.errors import ExitCode, OperationRefused
from tests.deploy.demo.login_rig import connect, is_usable
from tests.support.clusters.typed_demo import COMMAND_SECONDS, typed_demo

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2 * COMMAND_SECONDS)]
POLL_SECONDS = 3.0
PAST = timedelta(hours=-1)


def expire_certificates(demo):
    """Put expired certificates in place. Redis is told to load them, and the brokers do so by themselves."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(issuing, "LEAF_LIFE", PAST)
        tls.issue(demo.state, layout.find_owner(), renew=True)
    if demo.state.redis.is_up:
        settings = load(state.client_environment(demo.directory), None, role="client")
        configure(settings, services.redis_listeners(demo.state))
    # The record must not show a difference that time alone would not have made.
    tls_use = tls.use(demo.state, demo.state.tls)
    nodes = tuple(replace(node, setup=replace(node.setup, tls=tls_use)) for node in demo.state.nodes)
    state.save(replace(demo.state, nodes=nodes, redis_tls=tls_use))


def expire_authority(demo):
    """Sign the CA's certificate again, with the same name and key, and an end in the past."""
    file = demo.directory / "pki" / local.CURRENT
    key = pem.private_key(file)
    name = pem.certificates(file)[0].subject
    certificate = issuing._builder(name, key, PAST, is_authority=True).issuer_name(name).sign(key, SHA256())
    file.write_bytes(issuing.KeyPair(certificate, key).as_pem())
    demo.state.tls_file("ca").write_bytes(certificate.public_bytes(Encoding.PEM))


@contextmanager
def expired_demo(expire, mode):
    """Provide a running demo with a confirmed message, which has to be there at the end of the block."""
    with typed_demo(3, mode=mode) as demo:
        port = demo.state.node(1).amqps_port
        with connect(demo.state, port, is_tls=True) as connection, connection.channel() as channel:
            channel.queue_declare("kept", durable=True, arguments={"x-queue-type": "quorum"})
            channel.confirm_delivery()
            channel.basic_publish("", "kept", b"before", pika.BasicProperties(delivery_mode=2))
        expire(demo)
        assert not Retry(COMMAND_SECONDS, POLL_SECONDS).until_gone(lambda: usable(demo))
        yield demo
        assert usable(demo) == [1, 2, 3]
        assert demo.json("--demo", "up", "--plan")["steps"] == []
        with connect(demo.state, port, is_tls=True) as connection:
            assert connection.channel().basic_get("kept")[2] == b"before"


def usable(demo):
    return [node.number for node in demo.state.nodes if is_usable(demo.state, node.amqps_port, is_tls=True)]


def status_after_expiry(demo, code):
    def all_have_noticed():
        return all(report and report.row["expired"] for report in map(watch.read_report, demo.state.nodes))

    assert Retry(COMMAND_SECONDS, POLL_SECONDS).until(all_have_noticed)
    return demo.run("--demo", "status", code=code)


def test_one_command_renews_expired_certificates():
    with expired_demo(expire_certificates, TlsMode.ONLY) as demo:
        authority = demo.state.tls_file("ca").read_bytes()
        status = status_after_expiry(demo, ExitCode.UNAVAILABLE)
        assert "certificates have expired" in status
        assert "--demo up" in status
        assert "a restart does not renew them" in demo.run(
            "--demo", "restart", "--yes", code=OperationRefused.exit_code
        )
        assert "together: their certificate has expired" in demo.run("--demo", "rotate", "certificates", "--yes")
        assert demo.state.tls_file("ca").read_bytes() == authority


def test_up_starts_a_demo_whose_certificates_expired_while_it_was_stopped():
    with typed_demo(1, mode=TlsMode.ONLY) as demo:
        acts.stop_everything(demo.state, print)
        expire_certificates(demo)
        with (demo.directory / "rabbitmq.conf").open("a") as file:  # an edit makes `up` validate the files
            file.write("\nheartbeat = 31\n")
        demo.run("--demo", "up")
        assert usable(demo) == [1]


def test_an_expired_ca_is_replaced_without_an_outage_of_the_plain_ports():
    with expired_demo(expire_authority, TlsMode.BOTH) as demo:
        assert "the CA of" in status_after_expiry(demo, ExitCode.DEGRADED)
        output = demo.run("--demo", "up")
        assert "The CA has expired, and is replaced" in output
        assert all(f": drain, restart and catch up rmq{number}" in output for number in (1, 2, 3))
