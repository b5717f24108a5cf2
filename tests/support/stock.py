"""RabbitMQ as anyone runs it, without rmqcluster: the source of a migration.

with stock_brokers(rabbitmq_of("3.10"), size=2) as source:
    source.api("PUT", "vhosts/shop", {})
"""

import os
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

from rmqcluster.base.config.settings import Secret, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.base.retry import Retry
from rmqcluster.broker.http import Https, ManagementClient
from rmqcluster.client import Server, Servers
from rmqcluster.deploy.demo import layout, proc, services
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import BrokerUnavailable

USER, PASSWORD = "old-admin", "the old: p@ss/word"
LOOPBACK, BOOT_SECONDS = "127.0.0.1", 180
PLUGINS = "[rabbitmq_management,rabbitmq_shovel].\n"


class StockBrokers:
    """With an `authority` of `certificates.py`, its listeners at `host` have TLS. A plain one is on loopback."""

    def __init__(self, directory, scripts, size, host, authority, settings, plugins=PLUGINS):
        self._plugins = plugins
        self._directory, self._scripts, self._owner = directory, scripts, layout.find_owner()
        self.host, self._authority, self._settings = host, authority, settings
        self._epmd, *ports = free_ports(1 + 4 * size)
        self.nodes = [f"old{number}@localhost" for number in range(size)]
        self.amqp, self.management, self._distribution, self.amqps = (ports[at::4] for at in range(4))
        self.url = f"http{'s' * bool(authority)}://{USER}@{host}:{self.management[0]}"
        trusted = authority and ReloadingContext(client_context, TlsSettings(ca=authority.certificate))
        tls = authority and Https(trusted, trusted, host)
        self._client = ManagementClient(f"{host}:{self.management[0]}", USER, Secret(PASSWORD), tls, 60)
        self.processes = {}

    def start(self, number):
        home = layout.make_directory(self._directory / str(number), self._owner)
        lines = [
            *(f"listeners.tcp.1 = {LOOPBACK}:{self.amqp[number]}", f"default_user = {USER}", "default_pass = first"),
            "cluster_formation.peer_discovery_backend = classic_config",
            *(f"cluster_formation.classic_config.nodes.{at} = {node}" for at, node in enumerate(self.nodes, 1)),
            *(f"distribution.listener.interface = {LOOPBACK}", "log.console = true", *self._settings),
            *self._listeners(home, number),
        ]
        layout.write(home / "rabbitmq.conf", "\n".join(lines) + "\n", self._owner)
        layout.write(home / "enabled_plugins", self._plugins, self._owner)
        layout.write(home / ".erlang.cookie", "the cookie of the source", self._owner, 0o400)
        variables = {
            "NODENAME": self.nodes[number],
            "DIST_PORT": self._distribution[number],
            "DEFAULT_PASS": PASSWORD,
            "CONFIG_FILE": home / "rabbitmq.conf",
            "ENABLED_PLUGINS_FILE": home / "enabled_plugins",
            "MNESIA_BASE": home / "data",
            "LOG_BASE": home / "log",
            "CONF_ENV_FILE": home / "none",
        }
        environment = {**self._environment(home), **{f"RABBITMQ_{name}": str(text) for name, text in variables.items()}}
        argv = [self._scripts.path("rabbitmq-server")]
        self.processes[number] = services.spawn(argv, environment, home / "output", home, self._owner)
        services.await_port(self._distribution[number], self.processes[number], "RabbitMQ", home / "output")
        Retry(BOOT_SECONDS, 0.2, (BrokerUnavailable,)).call(lambda: self._await_listener(number))

    def start_epmd(self):
        environment = self._environment(self._directory)
        program, log = services.find_program("epmd", "erlang", environment["PATH"]), self._directory / "epmd.log"
        self.processes["epmd"] = services.spawn([program], environment, log, self._directory, self._owner)
        services.await_port(self._epmd, self.processes["epmd"], "epmd", log)

    def _environment(self, home):
        path = self._scripts.first_on_path(os.environ)["PATH"]
        epmd = {"ERL_EPMD_PORT": str(self._epmd), "ERL_EPMD_ADDRESS": LOOPBACK}
        return {"PATH": path, "HOME": str(home), "LANG": "C.UTF-8", **epmd}

    def _listeners(self, home, number):
        if self._authority is None:
            return [f"management.tcp.ip = {self.host}", f"management.tcp.port = {self.management[number]}"]
        lines = [f"listeners.ssl.1 = {self.host}:{self.amqps[number]}", f"management.ssl.ip = {self.host}"]
        lines += [f"management.ssl.port = {self.management[number]}", "ssl_options.verify = verify_none"]
        signed = self._authority.sign("source", f"IP:{self.host}")
        for key, file in zip(
            ("cacertfile", "certfile", "keyfile"), (self._authority.certificate, *signed), strict=True
        ):
            copy = layout.write(home / key, file.read_bytes(), self._owner, 0o600)
            lines += [f"ssl_options.{key} = {copy}", f"management.ssl.{key} = {copy}"]
        return lines

    def _await_listener(self, number):
        self.api("GET", "overview")  # it fails until the statistics have started
        services.await_port(self.amqp[number], self.processes[number], "RabbitMQ", self._directory / f"{number}/output")

    def stop(self, name):
        """With the VM that the script has started."""
        others = proc.working_in(self._directory / str(name), "beam.smp")
        proc.end([self.processes.pop(name), *others], 0.0)

    def api(self, method, path, document=None):
        path = f"/api/{path}"
        return self._client.get(path) if method == "GET" else self._client.send(method, path, document)

    def addresses(self):
        return [(LOOPBACK, port) for port in self.amqp]

    def servers(self, vhost, user=USER, password=PASSWORD):
        return Servers([Server(LOOPBACK, self.amqp[0], user, password, vhost)])

    def admit(self, vhost, user):
        self.api("PUT", f"permissions/{quote(vhost, '')}/{user}", dict.fromkeys(("configure", "write", "read"), ".*"))


@contextmanager
def stock_brokers(scripts, size=1, *, host=LOOPBACK, authority=None, settings=(), plugins=PLUGINS):
    with tempfile.TemporaryDirectory(prefix="rmqcluster-source-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        brokers = StockBrokers(directory, scripts, size, host, authority, settings, plugins)
        try:
            brokers.start_epmd()
            for number in range(size):
                brokers.start(number)
            yield brokers
        except BaseException:
            for log in sorted(directory.glob("*/output")):
                print(f"--- {log} ---", *layout.tail(log, 25), sep="\n")
            raise
        finally:
            for process in list(brokers.processes):
                brokers.stop(process)
