"""The members of the demo as an application reaches them."""

from rmqcluster.client import Server, Servers
from rmqcluster.config.settings import TlsMode, TlsSettings
from rmqcluster.config.tls_context import client_context
from rmqcluster.demo.state import ADMIN_USER, HOST, DemoState


def servers(demo: DemoState) -> Servers:
    """All of them, with the administrator's account; over TLS if all have it."""
    password, tls = demo.secret_file("admin").read_text().strip(), demo.tls_in_use is not TlsMode.OFF
    ports = [one.amqps_port if tls else one.amqp_port for one in demo.nodes]
    context = client_context(TlsSettings(ca=demo.tls_file("ca"))) if tls else None
    return Servers((Server(HOST, port, ADMIN_USER, password, "/fog", tls) for port in ports), tls=context)
