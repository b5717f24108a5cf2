"""A lived-in demo with its applications, which goes from one stage to the next.

with lives.at(stage) as life, life.serving():   # messages and tasks flow
    life.run("convert", "--all", "--yes")
# validated as after a fault, and the applications have missed nothing
"""

import json
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any

from rmqcluster import __version__
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.demo import acts, tasks, tcp_ports
from rmqcluster.deploy.demo.state import APP_ROLE
from tests.robustness.greetings import Greetings
from tests.robustness.sites import LongLived
from tests.support import lived_in
from tests.support.clusters.demo_checks import is_open, logs_with_bugs, print_logs
from tests.support.common import PATIENCE_SECONDS, newest_series, rabbitmq_of, wait_until
from tests.support.drivers import traffic
from tests.support.drivers.observer import Observer
from tests.support.drivers.on_demo import DemoDriver
from tests.support.drivers.validator import validated
from tests.support.ordinary_clients import OrdinaryClients
from tests.support.ordinary_flows import FLOWS, Ledger
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION, ROOT, checked_out, python

APPLICATION = "app1"  # its account and its virtual host
# RabbitMQ dead-letters at most once, so a restart may take what goes round a retry loop.
WITHOUT_RETRIES = [flow for flow in FLOWS if not flow.retries]
BACKLOG = 30
LOOK_SECONDS = 0.5
PUBLISH_SECONDS = 0.5  # at their usual pace, the applications take most of a core from the restarts
COMMAND = """
from rmqcluster.__main__ import main
from rmqcluster.deploy.demo import setups, tcp_ports
tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT, setups.DEFAULT_PLUGINS = {!r}
raise SystemExit(main())
"""
ON_FIRST_MEMBER = {
    "pattern": ".*",
    "apply-to": "classic_queues",
    "priority": 1,
    "definition": {"queue-leader-locator": "client-local"},
}


@dataclass(frozen=True, slots=True)
class Stage:
    series: str | None = None  # None for `newest_series`, which is unknown while the tests are collected
    tls: TlsMode = TlsMode.OFF
    size: int = 3
    release: str = __version__


class Life:
    """`installed` is the rmqcluster that has made the demo in `top`. Every later command is this checkout's."""

    def __init__(self, top: Path, installed: Path) -> None:
        self.top, self.installed = top, installed
        self.driver = driver = DemoDriver(top / "demo")
        self.home = lived_in.LivedIn(driver.servers, lambda: driver.management(driver.nodes()[0], 60))
        self.greetings = Greetings(
            lambda: tasks.url_as(driver.demo, tasks.APP_USER, self._secret(APP_ROLE)), lambda: tasks.url(driver.demo)
        )
        self._ledger = Ledger()
        self.validated_steps = 0

    def begin(self, stage: Stage) -> None:
        rabbitmq_of(stage.series)
        command = COMMAND.format((tcp_ports.FIRST_PORT, tcp_ports.LAST_PORT, lived_in.PLUGINS))
        options = ["--tasks", f"--nodes={stage.size}", f"--rabbitmq={stage.series}", f"--quorum-vhosts={APPLICATION}"]
        options += {TlsMode.OFF: [], TlsMode.BOTH: ["--tls=both"], TlsMode.ONLY: ["--tls=1"]}[stage.tls]
        print(python(self.installed, self.driver.command_environment, "-c", command, "--demo", "up", *options))
        self._servers = self.driver.servers()
        self._traffic = traffic.Traffic(self._servers, between_seconds=traffic.SPARSE_SECONDS)
        # A member that holds a classic queue could not leave.
        placement = f"policies/{lived_in.VHOST}/placement"
        self.home.api("PUT", f"vhosts/{lived_in.VHOST}", {})
        self.home.api("PUT", placement, ON_FIRST_MEMBER)
        self.home.move_in()
        self.home.api("DELETE", placement)

    @property
    def stage(self) -> Stage:
        demo = self.driver.demo
        return Stage(demo.rabbitmq_series, demo.tls_in_use, len(demo.nodes), demo.node(1).release)

    @property
    def ca(self) -> Path | None:
        """For a client of `addresses`."""
        return None if self.stage.tls is TlsMode.OFF else self.driver.demo.tls_file("ca")

    def addresses(self) -> list[tuple[str, int]]:
        return [(server.host, server.port) for server in self.driver.servers().listed]

    def run(self, *words: str, code: int = 0) -> str:
        """Its standard output and error."""
        finished = self.driver.run(*words)
        print(f"$ rmqcluster --demo {' '.join(words)}\n{finished.stdout}{finished.stderr}", flush=True)
        assert finished.returncode == code, finished.stderr or finished.stdout
        return finished.stdout + finished.stderr

    def json(self, *words: str) -> Any:
        finished = self.driver.run(*words, "--json")
        assert finished.returncode == 0, f"{' '.join(words)}: {finished.stdout}{finished.stderr}"
        return json.loads(finished.stdout)

    @contextmanager
    def serving(self, restarted: Collection[str] = (), *, is_rotating: bool = False) -> Iterator[None]:
        """The applications begin with the addresses that the cluster has now, and keep them during the block."""
        servers = self.driver.servers()
        self._servers.set(servers.listed)
        self._servers.tls = servers.tls
        account = APPLICATION, APPLICATION, self._secret("application")
        clients = OrdinaryClients(
            self.addresses(),
            *account,
            backlog=BACKLOG,
            flows=WITHOUT_RETRIES,
            ca=self.ca,
            ledger=self._ledger,
            publish_seconds=PUBLISH_SECONDS,
            is_rotating=is_rotating,
        )
        with clients:
            with self.greetings.submitting(), validated(self.driver, self._traffic) as allowance:
                allowance.restarted.update(restarted)
                yield
                if is_rotating:
                    clients.password = self._secret("application")
                    clients.wait_for_traffic()
            result = clients.finish()
        result.assert_intact()
        print(f"{result.confirmed} messages of ordinary clients have arrived so far")
        self.home.assert_waiting()
        assert logs_with_bugs(self.driver.directory) == []
        # Other work on this machine may really fill its disk.
        assert [warning for warning in self.json("wait")["warnings"] or () if warning["kind"] != "alarm"] == []
        self.validated_steps += 1

    @contextmanager
    def rolling(self, *, is_rotating: bool = False) -> Iterator[None]:
        """As `serving`. Each of the first three members is away at some time, and never two of them (S6)."""
        ports, stop = [port for _, port in self.addresses()[:3]], Event()

        def watch() -> set[tuple[int, ...]]:
            closed = set()
            while not stop.wait(LOOK_SECONDS):
                closed.add(tuple(port for port in ports if not is_open(port)))
            return closed

        with self.serving(self.driver.nodes(), is_rotating=is_rotating), ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(watch)
            try:
                yield
            finally:
                stop.set()
        assert watcher.result() - {()} == {(port,) for port in ports}

    def spread_leaders(self) -> None:
        """After queues have come or gone. While no member changes, the monitor may wait ten minutes before it does."""

        def are_spread() -> bool:
            if Observer(self.driver).is_balanced(self.driver.nodes()):
                return True
            self.driver.run("rebalance")  # refused while the monitor is at it
            return False

        wait_until(are_spread, PATIENCE_SECONDS, "the leaders are spread")

    def _secret(self, name: str) -> str:
        return self.driver.demo.secret_file(name).read_text().strip()


@contextmanager
def life_at(stage: Stage) -> Iterator[Life]:
    """A new one that begins there."""
    with ExitStack() as ends:
        installed = ends.enter_context(checked_out(PREVIOUS)) if stage.release == PREVIOUS_VERSION else ROOT
        top = Path(ends.enter_context(TemporaryDirectory(prefix="rmqcluster-test-")))
        top.chmod(0o755)
        life = Life(top, installed)
        ends.callback(lambda: acts.is_there(life.driver.directory) and acts.down(life.driver.directory, print))
        try:
            life.begin(stage)
            yield life
        except BaseException:
            print_logs(life.driver.directory)
            raise


class Lives(LongLived[Life]):
    @contextmanager
    def at(self, stage: Stage) -> Iterator[Life]:
        """The life so far if it has reached this stage, else a new one."""
        stage = replace(stage, series=stage.series or newest_series())
        with self.use(lambda life: life.stage == stage, lambda: life_at(stage)) as life:
            before = life.validated_steps
            yield life
            assert life.validated_steps > before, "make the change inside life.serving() or life.rolling()"
