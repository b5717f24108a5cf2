"""What the processes and ports of a demo show after a change. `demo` is its `DemoState`."""

import re
import socket
import ssl
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import ProxyHandler, build_opener

import pika
import pytest
import redis

from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.deploy.demo import clients, layout, node, state, tasks
from rmqcluster.deploy.demo.state import APP_ROLE, HOST
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import connect
from tests.support.drivers.on_demo import redis_client

ACCOUNTS = {"admin": "admin", "app1": "application", "scheduler": "scheduler", "worker1": "worker"}  # and their secrets
DATABASE_ROLES = {"scheduler": "scheduler", tasks.APP_USER: APP_ROLE}


def _logs(directory):
    return sorted([*directory.glob("*.log"), *directory.glob("node*/log/supervisor.log")])


def print_logs(directory):
    for log in _logs(directory):
        print(f"--- {log} ---", *layout.tail(log, 40), sep="\n")


def logs_with_bugs(directory):
    return [log for log in _logs(directory) if "rmqcluster bug" in log.read_text(errors="replace")]


def processes_of_rmqcluster(demo):
    services = [demo.tasks[name].process for name in ("scheduler", *tasks.WORKERS)]
    return [*(member.supervisor for member in demo.nodes), *services]


def releases_of_members(demo):
    releases = []
    for member in demo.nodes:
        with build_opener(ProxyHandler({})).open(f"http://{HOST}:{member.http_port}/metrics", timeout=30) as answer:
            releases += re.findall(r'^rmqcluster_build_info\{.*version="(.*?)"', answer.read().decode(), re.MULTILINE)
    return releases


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def ports(demo):
    """Whether its plain ports are open, and its TLS ports."""
    plain = [demo.redis.port, *(port for member in demo.nodes for port in (member.amqp_port, member.management_port))]
    secure = [
        demo.redis_tls_port,
        *(port for member in demo.nodes for port in (member.amqps_port, member.management_tls_port)),
    ]
    return set(map(is_open, plain)), set(map(is_open, secure))


def certificate(port, ca, name="localhost"):
    context = ssl.create_default_context(cafile=ca)
    with socket.create_connection((HOST, port), 30) as plain, context.wrap_socket(plain, server_hostname=name) as tls:
        return tls.getpeercert()["serialNumber"]


def tls_ports(demo):
    return [demo.redis_tls_port, demo.node(1).amqps_port, demo.node(1).management_tls_port]


def certificates_of(demo):
    return {certificate(port, demo.tls_file("ca")) for port in tls_ports(demo)}


def accepts_login(servers, user, password, vhost="/fog"):
    first, account = servers.listed[0], pika.PlainCredentials(user, password)
    tls = pika.SSLOptions(servers.tls, "localhost") if servers.tls else None
    parameters = pika.ConnectionParameters(first.host, first.port, vhost, account, ssl_options=tls)
    try:
        pika.BlockingConnection(parameters).close()
    except pika.exceptions.ProbableAuthenticationError:
        return False
    return True


def accepts_cookie(demo, member, cookie):
    own = node.environment(demo, member)
    program = f"halt(case net_kernel:connect_node('{member.name}') of true -> 0; false -> 3 end)."
    command = ["erl", "-noshell", "-sname", "undefined", "-eval", program]
    with TemporaryDirectory() as home:
        file = Path(home, ".erlang.cookie")
        file.write_text(cookie)
        file.chmod(0o400)
        environment = {name: own[name] for name in ("PATH", "ERL_EPMD_PORT")}
        environment |= {"HOME": home, "ERL_FLAGS": own["RABBITMQ_CTL_ERL_ARGS"]}
        code = subprocess.run(command, env=environment, timeout=60, check=False).returncode
    assert code in (0, 3)
    return code == 0


class Secrets:
    """Those that a demo with tasks has when this is made."""

    def __init__(self, demo):
        self.values = {name: demo.secret_file(name).read_text().strip() for name in state.SECRETS}

    def assert_replaced(self, demo):
        """The new ones work, and these are refused."""
        old, new = self.values, Secrets(demo).values
        assert not set(old.values()) & set(new.values())
        for member in demo.nodes:
            assert [accepts_cookie(demo, member, values["cookie"]) for values in (old, new)] == [False, True]
            supervisor, token = TimedConnection(HOST, member.http_port, timeout=30), f"Bearer {old['http']}"
            assert ask(supervisor, "POST", "/rebalance", {"Authorization": token}, 2**16)[0] == 401
        with pytest.raises(redis.AuthenticationError), redis_client(demo, old["redis"]) as client:
            client.ping()
        for role, name in DATABASE_ROLES.items():
            connect(tasks.url_as(demo, role, new[name]), "test").close()
            with pytest.raises(DatabaseUnavailable, match="password authentication failed"):
                connect(tasks.url_as(demo, role, old[name]), "test")
        for user, name in ACCOUNTS.items():
            assert [accepts_login(clients.servers(demo), user, values[name]) for values in (old, new)] == [False, True]
