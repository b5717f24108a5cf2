"""A real RabbitMQ node in a temporary directory, run through the room's own objects, as user `rabbitmq`."""

import os
import pwd
import select
import shutil
import socket
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.settings import Paths, Secret, Settings
from rmqcluster.base.process.children import Child, Children
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.broker.node.boot import RabbitProcess
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.files import DataVolume, write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.model import BrokerPhase, Policy, Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until

REPOSITORY = Path(__file__).resolve().parents[2]


@dataclass(frozen=True, slots=True)
class Nodes:
    """What runs side by side in this process; it has one `Children`, which collects whatever ends."""

    children: Children = field(default_factory=Children)
    rigs: "list[Rig]" = field(default_factory=list)


class AsRabbit:
    """Children that run as user `rabbitmq` when the tests run as root. While a tool runs, the nodes' loops turn."""

    def __init__(self, children: Children, turn: Callable[[], None]) -> None:
        self._children, self._turn = children, turn
        self._user = "rabbitmq" if os.getuid() == 0 else None
        self.spawned: list[Child] = []

    def spawn(self, argv: Sequence[str], **options: Any) -> Child:
        child = self._children.spawn(argv, user=self._user, **options)
        self.spawned.append(child)
        return child

    def run(self, argv: Sequence[str], **options: Any) -> Any:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(self._children.run, argv, user=self._user, **options)
            while not running.done():
                self._turn()
        return running.result()


class Rig:
    """One node: settings, process, tools, API. `turn` does what the supervisor's loop does, for all of `nodes`."""

    def __init__(
        self, root: Path, epmd_port: int, nodes: "Nodes", name: str, size: int, host: str = "localhost", **changes: Any
    ) -> None:
        amqp, management, dist = free_ports(3)
        base = root / name
        for part in ("mnesia", "home", "conf.d", "log"):
            (base / part).mkdir(parents=True)
        (base / "enabled_plugins").write_text("[rabbitmq_management].\n")
        shutil.copy(REPOSITORY / "rabbitmq.conf", base / "rabbitmq.conf")
        paths = Paths(base / "mnesia", base / "home", base / "rabbitmq.conf", base / "conf.d", base / "enabled_plugins")
        own = {
            "RABBITMQ_DIST_PORT": str(dist),
            "RABBITMQ_LOG_BASE": str(base / "log"),
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",  # as in the demo
        }
        settings = Settings(f"{name}@{host}", Secret("RIGCOOKIE"), paths=paths, epmd_port=epmd_port)
        self.settings = replace(
            settings,
            policy=Policy(size=size),
            amqp_port=amqp,
            management_port=management,
            variables=tuple(own.items()),
            **changes,
        )
        self.base = base
        self.inherited: dict[str, str] = {
            "PATH": os.environ["PATH"],
            "REDIS_PASS": "canary-redis",
            "MQ_ADMIN_PASS": "canary-admin",
            "RABBITMQ_ERLANG_COOKIE": "canary-cookie",
            "RABBITMQ_DEFAULT_PASS": "canary-default",
        }
        self._notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notify.bind(str(base / "notify"))
        os.chmod(base / "notify", 0o777)
        self._notify.setblocking(False)
        self._nodes = nodes
        self.spawner = AsRabbit(nodes.children, self.turn)
        self.lines: list[str] = []
        self.volume = DataVolume(self.settings)
        self.volume.prepare()
        write_cookie(paths.home, self.settings.cookie)
        scripts = find_scripts(self.inherited)
        self.process = RabbitProcess(
            self.settings,
            self.spawner.spawn,
            scripts,
            inherited=self.inherited,
            monotonic=time.monotonic,
            conf_directory=self.volume.state_dir / "conf.d",
            forward=self.lines.append,
            notify_socket=str(base / "notify"),
        )
        self.ctl = Ctl(self.settings, self.spawner, scripts, self.inherited)
        self.api = ManagementApi(self.settings, view_socket=self.ctl.use_socket(base / "view"))
        self.own()

    def own(self) -> None:
        """Give the node's files to the user that runs it."""
        if os.getuid() != 0:
            return
        user = pwd.getpwnam("rabbitmq")
        for directory, _, files in os.walk(self.base):
            for path in (directory, *(os.path.join(directory, file) for file in files)):
                os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)

    def start(self, boot: Boot | None = None) -> None:
        self.process.start(boot or Boot(Purpose.FOUND, "c1"))
        self.own()

    def start_ready(self, boot: Boot | None = None) -> None:
        self.start(boot)
        self.until(BrokerPhase.READY)

    def turn(self) -> None:
        """Of every node: one whose output nobody reads stands still as soon as the pipe is full."""
        select.select(
            [end for rig in self._nodes.rigs for end in (rig.process.output_fileno(), rig._notify)], [], [], 0.05
        )
        for rig in self._nodes.rigs:
            rig.listen()
        for ended in self._nodes.children.reap():
            for rig in self._nodes.rigs:
                if ended.pid == rig.process.pid:
                    rig.process.on_exit(ended.exit_status)

    def listen(self) -> None:
        self.process.on_readable()
        with suppress(BlockingIOError):  # nothing was told
            fields = dict(line.split("=", 1) for line in self._notify.recv(4096).decode().splitlines() if "=" in line)
            self.process.on_notify(fields)
            if "READY" in fields:
                self.own()  # it may have been given another configuration

    def until(self, phase: BrokerPhase, seconds: float = PATIENCE_SECONDS) -> None:
        def reached() -> bool:
            self.turn()
            state = self.process.state()
            assert phase is BrokerPhase.DOWN or state.phase is not BrokerPhase.DOWN, state.exits
            return state.phase is phase

        wait_until(reached, seconds, f"broker {phase}; last words {self.lines[-5:]}")

    def stop(self) -> None:
        self.process.terminate()
        self.until(BrokerPhase.DOWN)

    def close(self) -> None:
        if self.process.pid is not None:
            self.process.kill()
            self.until(BrokerPhase.DOWN)
        self.process.close()
        for child in self.spawner.spawned:
            self._nodes.children.end(child)
        self._notify.close()

    def environment_of_broker(self) -> Mapping[str, str]:
        content = Path(f"/proc/{self.process.pid}/environ").read_text()
        return dict(entry.split("=", 1) for entry in content.split("\0") if "=" in entry)


@contextmanager
def rigs(count: int = 1, **changes: Any) -> Iterator[list[Rig]]:
    """Nodes on one epmd of their own, which the first one starts."""
    root = Path(tempfile.mkdtemp(prefix="rmqcluster-test-"))
    root.chmod(0o755)
    [epmd_port] = free_ports(1)
    nodes = Nodes()
    try:
        for index in range(count):
            nodes.rigs.append(Rig(root, epmd_port, nodes, f"n{index + 1}", count, **changes))
        yield list(nodes.rigs)
    finally:
        while nodes.rigs:
            nodes.rigs[-1].close()
            nodes.rigs.pop()
        shutil.rmtree(root)
