"""The members of the demo as an application reaches them."""

from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.base.config.tls_context import client_context
from rmqcluster.client import Server, Servers
from rmqcluster.client.password_file import FilePassword
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState


def servers(demo: DemoState) -> Servers:
    """All of them, with the administrator's account, whose password follows a rotation; over TLS if all have it."""
    file, tls = demo.secret_file("admin"), demo.tls_in_use is not TlsMode.OFF
    password = FilePassword.of(file.read_text().strip(), file)
    ports = [one.amqps_port if tls else one.amqp_port for one in demo.nodes]
    context = client_context(TlsSettings(ca=demo.tls_file("ca"))) if tls else None
    return Servers((Server(HOST, port, ADMIN_USER, password, "/fog", tls) for port in ports), tls=context)
