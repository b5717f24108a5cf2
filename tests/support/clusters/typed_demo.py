"""A real demo that is changed only by the commands that a person types."""

import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pika
import pytest
import redis

from rmqcluster.base.timed_http import TimedConnection, ask, login
from rmqcluster.deploy.demo import acts, clients, layout, setups, state, watch
from rmqcluster.deploy.demo.state import HOST
from tests.support import lived_in
from tests.support.accepted_version import accepting
from tests.support.common import broker_of, wait_until

COMMAND_SECONDS = 900


class TypedDemo:
    def __init__(self, top):
        self.top, self.directory = top, top / "demo"
        self.cwd = None
        self.home = lived_in.LivedIn(self.servers, self.management)
        self.environment = {
            name: value for name, value in os.environ.items() if name not in ("RABBITMQ", "TASKS", "TLS")
        }
        self.environment |= {layout.DIRECTORY_VARIABLE: str(self.directory), "PYTHONUNBUFFERED": "1", "BACKUP": "0"}

    @property
    def state(self):
        return state.load(self.directory)

    def servers(self):
        return clients.servers(self.state)

    def run(self, *words, code=0):
        """What the command printed. Without `--yes` its questions are answered with no."""
        began = time.monotonic()
        with self.running(*words) as (command, output):
            command.wait(COMMAND_SECONDS)
        print(f"({time.monotonic() - began:.0f} s)")
        assert command.returncode == code, output()
        return output()

    @contextmanager
    def running(self, *words):
        """The process and a function for its output so far. It gets SIGKILL at the end of the block."""
        log = self.top / f"{time.monotonic_ns()}.out"
        with log.open("wb") as file:
            command = subprocess.Popen(
                [sys.executable, "-m", "rmqcluster", *words],
                env=self.environment,
                cwd=self.cwd,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
        try:
            yield command, log.read_text
        finally:
            command.kill()
            command.wait()
            print(f"$ rmqcluster {' '.join(words)}\n{log.read_text()}", flush=True)

    @contextmanager
    def killed_when(self, condition, *words):
        """The block runs just before the SIGKILL."""
        with self.running(*words) as (command, output):
            wait_until(lambda: command.poll() is not None or condition(output()), COMMAND_SECONDS, "the moment")
            yield
            assert command.poll() is None, output()

    def json(self, *words):
        done = subprocess.run(
            [sys.executable, "-m", "rmqcluster", *words, "--json"],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def print_logs(self):
        for log in sorted(self.directory.glob("node*/log/supervisor.log")):
            print(f"--- {log} ---", *watch.telling_lines(log, 60), sep="\n")

    def series(self):
        """Of each member, by its own word."""
        rows = (watch.read_report(one).row for one in self.state.nodes)
        return [row["version"].rpartition(".")[0] for row in rows]

    def brokers(self):
        return [broker_of(self.state, one.number) for one in self.state.nodes]

    @contextmanager
    def edited(self, name, more):
        """The edit is taken back at the end of the block."""
        file = self.directory / name
        before = file.read_text()
        file.write_text(more(before))
        yield
        file.write_text(before)

    def flush_redis(self):
        password = self.state.secret_file("redis").read_text().strip()
        with redis.Redis(HOST, self.state.redis.port, password=password, socket_timeout=10) as client:
            client.flushall()

    def connection(self, number):
        account = self.servers().listed[0]
        credentials = pika.PlainCredentials(account.user, account.password)
        port = self.state.node(number).amqp_port
        return pika.BlockingConnection(pika.ConnectionParameters(HOST, port, "/fog", credentials))

    def management(self):
        """A connection to the API of the first member, with TLS if all have it."""
        first, context = self.state.node(1), self.servers().tls
        if context is None:
            return http.client.HTTPConnection(HOST, first.management_port, timeout=60)
        return http.client.HTTPSConnection("localhost", first.management_tls_port, timeout=60, context=context)

    def plugins(self, number):
        """Those that its broker runs."""
        account, one = self.servers().listed[0], self.state.node(number)
        connection = TimedConnection(HOST, one.management_port, timeout=30)
        _, body = ask(connection, "GET", f"/api/nodes/{one.name}", login(account.user, account.password), 2**22)
        return json.loads(body)["enabled_plugins"]

    def heartbeats(self):
        """What each broker proposes to its clients."""
        found = []
        for one in self.state.nodes:
            with self.connection(one.number) as connection:
                found.append(connection._impl.params.heartbeat)
        return found


@contextmanager
def typed_demo(size, series=None, **more):
    """Formed in this process, which knows the ports that this part of the tests may use."""
    with tempfile.TemporaryDirectory(prefix="rmqcluster-test-") as name:
        demo = TypedDemo(Path(name))
        demo.top.chmod(0o755)
        accepted = accepting(series)
        demo.environment |= accepted
        try:
            acts.up(demo.directory, size, print, choice=series, settings=accepted | more.pop("settings", {}), **more)
            yield demo
        except BaseException:
            demo.print_logs()
            raise
        finally:
            if acts.is_there(demo.directory):
                acts.down(demo.directory, print)


@contextmanager
def lived_in_demo(size, series=None, **more):
    """A demo with all of `lived_in`, which has to be intact at the end of the block.

    Its default queue type is classic, as in a cluster that has been running for years.
    """
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setattr(setups, "DEFAULT_PLUGINS", f"[rabbitmq_management,{lived_in.PLUGIN}].\n")
        demo = stack.enter_context(typed_demo(size, series, quorum_vhosts="", **more))
        patch.undo()
        demo.home.move_in()
        yield demo
        demo.home.assert_intact()
