"""The driver of a demo."""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Hashable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

import redis

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Servers
from rmqcluster.deploy.demo import acts, clients, layout, node, proc, services, state, watch
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState
from tests.support.accepted_version import accepting
from tests.support.common import broker_of, wait_until
from tests.support.drivers.driver import ANSWER_SECONDS, Finished, Processes

SIZE = 3
WELL_SECONDS = 60.0
COMMAND_SECONDS = 900.0


class DemoDriver(Processes):
    """The demo in `directory`. Its state is read at each use, since commands change it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._ends = ExitStack()

    @classmethod
    def new(cls, say: Callable[[str], None]) -> Self:
        """A demo that is made here, and removed by `close`."""
        with ExitStack() as ends:
            driver = cls(_make_demo(ends, say))
            driver._ends = ends.pop_all()
        return driver

    @classmethod
    def of_user_or_new(cls, say: Callable[[str], None]) -> Self:
        """The user's demo if all three of its members run, else a new one.

        Raises Busy when a command is at work on the user's, NotRunning when its members are not well.
        """
        with ExitStack() as ends:
            if (directory := _hold_users_demo(ends, say)) is None:
                return cls.new(say)
            demo = state.load(directory)
            watch.await_members(demo, [member.number for member in demo.nodes], say, WELL_SECONDS)
            driver = cls(directory)
            driver._ends = ends.pop_all()
        return driver

    @property
    def demo(self) -> DemoState:
        return state.load(self.directory)

    @property
    def settings(self) -> Mapping[str, str]:
        return self.demo.settings

    @property
    def command_environment(self) -> dict[str, str]:
        """Without what `make` exports: `up` would take it for a wish to change the demo."""
        inherited = {name: value for name, value in os.environ.items() if name not in ("RABBITMQ", "TASKS", "TLS")}
        return inherited | {layout.DIRECTORY_VARIABLE: str(self.directory)}

    def nodes(self) -> list[str]:
        return [member.name for member in self.demo.nodes]

    def run(self, *words: str) -> Finished:
        return _finished([sys.executable, "-m", "rmqcluster", "--demo", *words], env=self.command_environment)

    def servers(self) -> Servers:
        return clients.servers(self.demo)

    def status(self, node: str) -> Mapping[str, Any] | None:
        report = watch.read_report(self._member(node))
        return report.document if report is not None else None

    def management(self, node: str, seconds: float = ANSWER_SECONDS) -> http.client.HTTPConnection:
        member, context = self._member(node), self.servers().tls
        if context is None:
            return http.client.HTTPConnection(HOST, member.management_port, timeout=seconds)
        return http.client.HTTPSConnection("localhost", member.management_tls_port, timeout=seconds, context=context)

    def redis(self) -> "redis.Redis":
        return redis_client(self.demo, self.demo.secret_file("redis").read_text().strip())

    def broker_process(self, node: str) -> Hashable | None:
        return broker_of(self.demo, self._member(node).number)

    def kill(self, *nodes: str) -> None:
        for name in nodes:
            self.freeze(name)  # so that none sees another die
        for name in nodes:
            left = node.kill(self.demo, self._member(name).number)
            assert not left, f"still there after SIGKILL: {left}"
            state.save(self.demo.with_node(replace(self._member(name), supervisor=None)))

    def stop(self, *nodes: str) -> list[int]:
        """Only of a demo that this process has started: no other learns an exit code."""
        supervisors = [self._member(name).supervisor for name in nodes]
        proc.send(supervisors, signal.SIGTERM)
        return [_exit_code(supervisor.pid) for supervisor in supervisors]

    def start(self, *nodes: str) -> None:
        for name in nodes:
            acts.start_supervisor(self.demo, self._member(name).number, layout.find_owner())

    def wipe(self, node: str) -> None:
        shutil.rmtree(self.data_directory(node))

    def freeze(self, node: str) -> None:
        self._signal_all(node, signal.SIGSTOP)

    def thaw(self, node: str) -> None:
        self._signal_all(node, signal.SIGCONT)

    def kill_redis(self) -> None:
        assert not proc.end([self.demo.redis.process], term_seconds=0)

    def start_redis(self) -> None:
        """It keeps nothing on disk, so it comes back empty."""
        state.save(services.start_redis(self.demo, layout.find_owner()))

    def freeze_redis(self) -> None:
        proc.send([self.demo.redis.process], signal.SIGSTOP)

    def thaw_redis(self) -> None:
        proc.send([self.demo.redis.process], signal.SIGCONT)

    def data_directory(self, node: str) -> Path:
        return self.demo.node_directory(self._member(node).number) / "mnesia"

    def marker(self, node: str) -> Mapping[str, Any]:
        file = self.data_directory(node) / "rmqcluster" / node / "marker.json"
        return json.loads(file.read_text()) if file.exists() else {}

    def signal_broker(self, node: str, number: int) -> None:
        broker = broker_of(self.demo, self._member(node).number)
        assert broker is not None, f"{node} has no broker"
        proc.send([broker], number)

    def signal_supervisor(self, node: str, number: int) -> None:
        proc.send([self._member(node).supervisor], number)

    def rabbitmqctl(self, node: str, *words: str) -> str:
        environment, owner = self._environment(node), layout.find_owner()
        account = {"user": owner.uid, "group": owner.gid, "extra_groups": []} if owner.name else {}
        program = find_scripts(environment).path("rabbitmqctl")
        finished = _finished([program, *words], env=environment, cwd=environment["HOME"], **account)
        assert finished.returncode == 0, f"rabbitmqctl {' '.join(words)}: {finished.stdout}{finished.stderr}"
        return finished.stdout

    def heal(self) -> None:
        if self.demo.redis.is_up:
            self.thaw_redis()
        else:
            self.start_redis()
        for name in self.nodes():
            self.thaw(name)
            if not self._member(name).is_up:
                self.kill(name)
                self.start(name)

    def close(self) -> None:
        self._ends.close()

    def _member(self, name: str) -> NodeState:
        return next(member for member in self.demo.nodes if member.name == name)

    def _environment(self, name: str) -> dict[str, str]:
        return node.environment(self.demo, self._member(name))

    def _signal_all(self, name: str, number: int) -> None:
        proc.send(node.processes(self.demo, self._member(name).number), number)


def redis_client(demo: DemoState, password: str) -> "redis.Redis":
    tls = {} if demo.redis_tls.mode is TlsMode.OFF else {"ssl": True, "ssl_ca_certs": str(demo.tls_file("ca"))}
    port = services.redis_port(demo)
    return redis.Redis(HOST, port, password=password, decode_responses=True, socket_timeout=5, **tls)


def _hold_users_demo(ends: ExitStack, say: Callable[[str], None]) -> Path | None:
    """Other commands cannot change it until the end. None when there is none to use."""
    directory = layout.default_directory()
    if not acts.is_there(directory):
        return None
    demo = state.load(directory)
    if demo.size != SIZE or not acts.is_running(demo):
        return None
    ends.enter_context(acts.exclusive(directory))
    say(f"using the demo that runs in {directory}")
    return directory


def _make_demo(ends: ExitStack, say: Callable[[str], None]) -> Path:
    top = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="rmqcluster-test-", ignore_cleanup_errors=True)))
    top.chmod(0o755)
    directory = top / "demo"
    ends.callback(lambda: acts.is_there(directory) and acts.down(directory, lambda _: None))
    acts.up(directory, SIZE, say, choice=os.environ.get("RABBITMQ"), settings=accepting())
    return directory


def _finished(argv: list[str], **options: Any) -> Finished:
    return subprocess.run(
        argv, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False, **options
    )


def _exit_code(pid: int) -> int:
    def wait_status() -> tuple[int] | None:
        ended, status = os.waitpid(pid, os.WNOHANG)
        return (status,) if ended else None

    [status] = wait_until(wait_status, node.STOP_SECONDS, "the supervisor ends")
    return os.waitstatus_to_exitcode(status)
