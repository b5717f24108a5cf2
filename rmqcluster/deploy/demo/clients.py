"""Gives the client library the addresses and the login with which it connects to the demo's members."""

from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.base.config.tls_context import client_context
from rmqcluster.client import Server, Servers
from rmqcluster.client.password_file import FilePassword
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState


def servers(demo: DemoState) -> Servers:
    """Return all members as servers for a client, with the administrator's account.

    The password is read from its file, so it follows a rotation. TLS is used if all members offer it.
    """
    password_file = demo.secret_file("admin")
    uses_tls = demo.tls_in_use is not TlsMode.OFF
    password = FilePassword.of(password_file.read_text().strip(), password_file)
    ports = [node.amqps_port if uses_tls else node.amqp_port for node in demo.nodes]
    context = client_context(TlsSettings(ca=demo.tls_file("ca"))) if uses_tls else None
    # "/fog" is the default virtual host, which all accounts share.
    return Servers((Server(HOST, port, ADMIN_USER, password, "/fog", uses_tls) for port in ports), tls=context)
