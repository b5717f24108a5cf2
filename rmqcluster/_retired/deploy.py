"""The retired names of `deploy`."""

from collections.abc import Mapping
from dataclasses import replace

from rmqcluster.broker.conf.haproxy import configuration
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.project.directory import usual_proxy

CA = provided.PUBLIC_CA
CERT = provided.PUBLIC_CERT
KEY = provided.PUBLIC_KEY
STREAM_PLUGINS = {"rabbitmq_stream", "rabbitmq_stream_management"}


def haproxy_outside_swarm(servers: Mapping[str, str], tls: TlsStage, bind: str = "") -> str:
    """Return a haproxy.cfg for members at the given addresses.

    `servers` has a text `HOST:PORT check port PORT` for each member, by its name.
    """
    usual = usual_proxy(1, tls)
    members = []
    ports = {}
    for name, server_line in servers.items():
        address, *_, http_port = server_line.split()
        host, _, port = address.rpartition(":")
        members.append(replace(usual.members[0], name=name, host=host, http_port=int(http_port)))
        ports[name] = int(port)
    listener = replace(usual.listeners[-1], member_ports=ports)
    return configuration(replace(usual, members=members, listeners=[listener], uses_docker_dns=False, bind=bind))
