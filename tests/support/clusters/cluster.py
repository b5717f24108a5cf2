"""A real cluster for tests: the demo's own code, with faults. Everything it starts is ended by `close`."""

import base64
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar, Self

import pika
import redis
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.process.procfs import read_file
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Server, Servers
from rmqcluster.client.ledger import Ledger
from rmqcluster.cluster.core.model import Policy
from rmqcluster.deploy.demo import acts, layout, node, proc, services, state, watch
from rmqcluster.deploy.demo.passed_on import OF_NEW_DEMO
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.errors import ExitCode
from tests.support.accepted_version import accepting
from tests.support.common import PATIENCE_SECONDS, arguments_of, broker_of, rabbitmq_of, wait_until
from tests.support.drivers.traffic import BETWEEN_SECONDS

HOST = "127.0.0.1"
COMMAND_SECONDS = PATIENCE_SECONDS
FAST = {"RMQCLUSTER_SETTLE_SECONDS": "2"}
TTL_SECONDS = Policy().ttl_seconds
PERSISTENT = pika.BasicProperties(delivery_mode=2)
PROJECT = Path(__file__).parents[3]
CLOSED = Path(__file__).parent / "closed"  # its `sitecustomize` watches what supervisors import late


class Cluster:
    """Nodes are named by number. Nothing runs until it is started. `living` are those that are not closed yet."""

    living: ClassVar[list["Cluster"]] = []

    def __init__(self, size: int = 3, settings: Mapping[str, str] | None = None, series: str | None = None) -> None:
        scripts = rabbitmq_of(series) if series else None
        self._accepted = accepting(series)
        self._paths: dict[int, dict[str, str]] = {}
        self._top = Path(tempfile.mkdtemp(prefix="rmqcluster-test-"))
        self._top.chmod(0o755)
        self.owner = layout.find_owner()
        self.demo: DemoState = acts.create(
            self._top / "d", size, self.owner, OF_NEW_DEMO | FAST | dict(settings or {}), scripts
        )
        self.demo = services.start_epmd(self.demo, self.owner)
        self.numbers = tuple(one.number for one in self.demo.nodes)
        self._exit_codes: dict[int, int] = {}
        self._log_sizes: dict[int, int] = {}
        self._first_event = "-"
        Cluster.living.append(self)

    @classmethod
    def formed(cls, size: int = 3, series: str | None = None) -> Self:
        """All are members."""
        made = cls(size, series=series)
        try:
            made.form()
        except BaseException:
            made.close()
            raise
        return made

    def close(self) -> None:
        """A test that is over needs no orderly stop."""
        self.kill()
        self.redis_resume()
        acts.stop_everything(self.demo, lambda words: None)
        late = {line for number in self.numbers for line in self.log(number, 100_000) if "imported late" in line}
        shutil.rmtree(self._top)
        Cluster.living.remove(self)
        assert not late, f"what a supervisor needs is loaded before it gives up root: {late}"

    # Members

    def address(self, number: int) -> str:
        """Where this member's ports answer us."""
        return HOST

    def name(self, number: int) -> str:
        return self.demo.node(number).name

    def use_series(self, series: str, *numbers: int) -> None:
        """From their next start on, these members run another RabbitMQ, like `4.1`."""
        path = rabbitmq_of(series).first_on_path(os.environ)["PATH"]
        self._paths |= {number: {"PATH": path} for number in numbers or self.numbers}

    def start(self, *numbers: int, extra: Mapping[str, str] | None = None) -> None:
        """Start supervisors and return at once."""
        for number in numbers or self.numbers:
            self._exit_codes.pop(number, None)
            watched = {"PYTHONPATH": f"{CLOSED}{os.pathsep}{PROJECT}"} | self._accepted | self._paths.get(number, {})
            self.demo = acts.start_supervisor(self.demo, number, self.owner, watched | dict(extra or {}))

    def await_members(self, *numbers: int, seconds: float = PATIENCE_SECONDS, provisioned: bool = True) -> None:
        """Until these are running, confirmed, registered and provisioned, with one cluster id."""
        wanted = numbers or self.numbers
        watch.await_members(self.demo, wanted, lambda words: None, seconds, provisioned=provisioned)

    def form(self) -> None:
        """Redis and all nodes at once, until all are members."""
        self.redis_start()
        self.start()
        self.await_members()

    def heal(self) -> None:
        """Whatever a test left behind: good disks are back, everything runs, all are members.

        What was logged until then is not `logged`, and no `history`: an earlier test may have caused it.
        """
        self.end_faults()
        self.await_members()
        self._log_sizes = {number: self.demo.log_file(number).stat().st_size for number in self.numbers}
        with self.redis() as client:
            self._first_event = next((f"({event}" for event, _ in client.xrevrange("rabbitmq:events", count=1)), "-")

    def end_faults(self) -> None:
        """Good disks are back, and everything runs or is started."""
        self.redis_resume()
        if not self.demo.redis.is_up:
            self.redis_start()
        for number in self.numbers:
            self.resume(number)
            if self._aside(number).exists():
                self.kill(number)
                self.return_disk(number)
            if not self.demo.node(number).is_up:
                self.kill(number)
                self.start(number)

    def kill(self, *numbers: int) -> None:
        """SIGKILL supervisors and brokers at once: the power is gone."""
        supervisors = [self.demo.node(number).supervisor for number in numbers or self.numbers]
        proc.send([process for process in supervisors if process is not None], signal.SIGKILL)
        everything = [process for number in numbers or self.numbers for process in node.processes(self.demo, number)]
        assert not proc.end(everything, term_seconds=0)
        for number in numbers or self.numbers:
            assert not node.kill(self.demo, number)  # what was born in the meantime

    def kill_broker(self, number: int) -> None:
        os.kill(self.broker_pid(number), signal.SIGKILL)

    def kill_supervisor(self, number: int) -> None:
        """SIGKILL of the supervisor alone."""
        os.kill(self.supervisor_pid(number), signal.SIGKILL)

    def terminate(self, *numbers: int) -> None:
        """SIGTERM to the supervisors, as `docker stop` does; returns at once."""
        for number in numbers or self.numbers:
            os.kill(self.supervisor_pid(number), signal.SIGTERM)

    def exit_code(self, number: int, seconds: float = PATIENCE_SECONDS) -> int:
        """Wait until the supervisor has ended by itself; its exit code, minus the signal that ended it."""
        pid = self.supervisor_pid(number)
        if number not in self._exit_codes:

            def ended() -> int:
                found, status = os.waitpid(pid, os.WNOHANG)
                if found:
                    self._exit_codes[number] = os.waitstatus_to_exitcode(status)
                return found

            wait_until(ended, seconds, f"the supervisor of node {number} ends")
        return self._exit_codes[number]

    def pause(self, number: int) -> None:
        """SIGSTOP: the whole member hangs, its connections stay open."""
        proc.send(node.processes(self.demo, number), signal.SIGSTOP)

    def resume(self, number: int) -> None:
        proc.send(node.processes(self.demo, number), signal.SIGCONT)

    @staticmethod
    def pause_process(pid: int) -> None:
        os.kill(pid, signal.SIGSTOP)

    @staticmethod
    def resume_process(pid: int) -> None:
        os.kill(pid, signal.SIGCONT)

    def supervisor_pid(self, number: int) -> int:
        process = self.demo.node(number).supervisor
        assert process is not None, f"node {number} was never started"
        return process.pid

    def broker_pid(self, number: int) -> int:
        process = broker_of(self.demo, number)
        assert process is not None, f"node {number} has no broker: {self.log(number)[-10:]}"
        return process.pid

    def has_broker(self, number: int) -> bool:
        return broker_of(self.demo, number) is not None

    def broker_pids(self) -> dict[int, int]:
        return {number: self.broker_pid(number) for number in self.numbers}

    # What they say

    def status(self, number: int) -> dict[str, Any] | None:
        report = watch.read_report(self.demo.node(number))
        return dict(report.document) if report else None

    def row(self, number: int, by: int | None = None) -> dict[str, Any]:
        """What `by` (else the member itself) says of `number`; empty when it says nothing."""
        whole = self.status(by or number) or {}
        rows = [row for row in whole.get("members", []) if row["node"] == self.name(number)]
        return rows[0] if rows else {}

    def log(self, number: int, lines: int = 400) -> list[str]:
        return layout.tail(self.demo.log_file(number), lines, 512 * 1024)

    def logged(self, number: int, text: str) -> bool:
        """Since the last `heal`."""
        with self.demo.log_file(number).open("rb") as log:
            log.seek(self._log_sizes.get(number, 0))
            return text.encode() in log.read()

    # Commands

    def environment(self, number: int) -> dict[str, str]:
        """What everything on that member's side is started with."""
        return node.environment(self.demo, self.demo.node(number)) | self._paths.get(number, {})

    def cli(self, number: int, *arguments: str, answer: str = "") -> subprocess.CompletedProcess[str]:
        """`rmqcluster …` as typed beside that member; `answer` is what the person types when asked.

        As our own user, like the demo's: the broker's may not be able to reach this interpreter or the package.
        """
        return self._run(number, [sys.executable, "-m", "rmqcluster", *arguments], answer=answer)

    def asked(self, number: int, *arguments: str) -> "subprocess.CompletedProcess[str]":
        """An operation, asked for as often as somebody else is busy."""
        done: list[subprocess.CompletedProcess[str]] = []

        def is_heard() -> bool:
            done.append(self.cli(number, *arguments))
            return done[-1].returncode != ExitCode.TRY_AGAIN

        wait_until(is_heard, PATIENCE_SECONDS, f"{arguments[0]} gets its turn")
        return done[-1]

    def ask(self, number: int, *arguments: str) -> str:
        """What a successful operation said. Fails the test when it fails."""
        done = self.asked(number, *arguments)
        assert done.returncode == 0, f"{' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout

    def ctl(self, number: int, *arguments: str, tool: str = "rabbitmqctl") -> str:
        """RabbitMQ's own tool, as its user, beside that member; what it said. Fails the test when it fails."""
        done = self._run(number, [find_scripts(self.environment(number)).path(tool), *arguments], owner=self.owner)
        assert done.returncode == 0, f"{tool} {' '.join(arguments)}: exit {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def _run(
        self, number: int, argv: list[str], *, answer: str = "", owner: layout.Owner | None = None
    ) -> subprocess.CompletedProcess[str]:
        user = owner if owner is not None and owner.name is not None else None
        return subprocess.run(
            argv,
            env=self.environment(number),
            cwd=self.demo.node_directory(number),
            user=user.uid if user else None,
            group=user.gid if user else None,
            extra_groups=[] if user else None,
            input=answer,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )

    # Disks

    def mnesia(self, number: int) -> Path:
        return self.demo.node_directory(number) / "mnesia"

    def lose_disk(self, number: int, *, only_data: bool = False) -> None:
        """The volume is gone (or only the broker's part of it), but kept aside: `return_disk` brings it back."""
        lost = self.mnesia(number) / self.name(number) if only_data else self.mnesia(number)
        lost.rename(self._aside(number))

    def wipe_disk(self, number: int) -> None:
        """The volume is gone for good; what comes back under this name is blank."""
        self.lose_disk(number)
        shutil.rmtree(self._aside(number))

    def return_disk(self, number: int) -> None:
        """The good volume is mounted again, in place of whatever is there now."""
        aside, place = self._aside(number), self.mnesia(number)
        if not (aside / "rmqcluster").exists():
            place = place / self.name(number)
        if place.exists():
            shutil.rmtree(place)
        aside.rename(place)

    def drop_disk(self, number: int) -> None:
        """The volume that was lost is gone for good."""
        shutil.rmtree(self._aside(number))

    def _aside(self, number: int) -> Path:
        return self.demo.node_directory(number) / "mnesia-aside"

    def give_disk_of(self, other: "Cluster", number: int) -> None:
        """A copy of another cluster's volume is mounted here; the node must have lost its own."""
        shutil.copytree(other.mnesia(number), self.mnesia(number))
        for path in (self.mnesia(number), *self.mnesia(number).rglob("*")):
            shutil.chown(path, self.owner.uid, self.owner.gid)

    def marker(self, number: int) -> dict[str, Any] | None:
        path = self.mnesia(number) / "rmqcluster" / self.name(number) / "marker.json"
        return json.loads(path.read_text()) if path.exists() else None

    # Redis

    def redis_start(self) -> None:
        self.demo = services.start_redis(self.demo, self.owner)
        state.save(self.demo)

    def redis_kill(self) -> None:
        """Gone, and empty when it comes back: it saves nothing."""
        assert self.demo.redis.process is not None
        assert not proc.end([self.demo.redis.process], term_seconds=0)

    def redis_pause(self) -> None:
        assert self.demo.redis.process is not None
        proc.send([self.demo.redis.process], signal.SIGSTOP)

    def redis_resume(self) -> None:
        if self.demo.redis.process is not None:
            proc.send([self.demo.redis.process], signal.SIGCONT)

    def redis(self) -> "redis.Redis":
        return redis.Redis(
            port=self.demo.redis.port,
            password=self.secret("redis"),
            decode_responses=True,
            socket_timeout=COMMAND_SECONDS,
        )

    def redis_dump(self) -> dict[str, Any]:
        """The keys that people read."""
        with self.redis() as client:
            return {
                "members": client.smembers("rabbitmq:cluster:members"),
                "master": client.get("rabbitmq:cluster:master"),
                "heartbeats": {
                    key.split(":", 2)[2].rsplit(":", 1)[0] for key in client.scan_iter("rabbitmq:node:*:heartbeat")
                },
            }

    def secret(self, name: str) -> str:
        return self.demo.secret_file(name).read_text().strip()

    def write_secret(self, name: str, value: str) -> Path:
        return layout.write(self.demo.directory / name, value + "\n", self.owner, 0o600)

    def history(self, kind: str) -> list[str]:
        """What was told of this kind since the last `heal`, oldest first."""
        with self.redis() as client:
            rows = client.xrange("rabbitmq:events", self._first_event)
        return [fields["text"] for _, fields in rows if fields["kind"] == kind]

    # Brokers

    def ledger(self, *numbers: int, queues: int = 3) -> Ledger:
        """A load through these members that counts every message; not started."""
        return Ledger(self.servers(*numbers), queues=queues, publishers=2, between_seconds=BETWEEN_SECONDS)

    def servers(self, *numbers: int, user: str = "admin", secret: str = "admin", vhost: str = "/fog") -> Servers:
        """These members as a client reaches them; all by default."""
        ports = [(self.address(number), self.demo.node(number).amqp_port) for number in numbers or self.numbers]
        return Servers(Server(host, port, user, self.secret(secret), vhost) for host, port in ports)

    def told(self, user: str = "app1", secret: str = "application") -> dict[str, str]:
        """The environment of an application, or of a command that works as one."""
        ports = [self.demo.node(number).amqp_port for number in self.numbers]
        return {
            **os.environ,
            "RMQCLUSTER_SERVERS": ",".join(f"amqp://{HOST}:{port}" for port in ports),
            "RMQCLUSTER_USER": user,
            "RMQCLUSTER_PASSWORD": self.secret(secret),
        }

    def management(self, number: int) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(HOST, self.demo.node(number).management_port, timeout=COMMAND_SECONDS)

    def api(self, number: int, path: str, user: str = "admin", password: str | None = None) -> tuple[int, Any]:
        """GET of the management API: status and JSON. Raises OSError while nobody answers."""
        connection = self.management(number)
        try:
            token = _basic(user, password if password is not None else self.secret("admin"))
            connection.request("GET", path, headers={"Authorization": token})
            response = connection.getresponse()
            return response.status, json.loads(response.read() or b"null")
        finally:
            connection.close()

    def seen_by(self, number: int) -> set[str]:
        """Which members this broker sees running; none while it boots."""
        try:
            status, rows = self.api(number, "/api/nodes?disable_stats=true&columns=name,running")
        except OSError:
            return set()
        return {row["name"] for row in rows if row["running"]} if status == 200 else set()

    def is_united(self) -> bool:
        """Does every broker see every other one?"""
        return all(self.seen_by(number) == {self.name(n) for n in self.numbers} for number in self.numbers)

    def assert_one(self) -> None:
        """One id on all disks, in all reports and in all brokers, and everybody lists everybody."""
        ids = {(self.marker(number) or {}).get("cluster_id") for number in self.numbers}
        assert len(ids) == 1
        assert None not in ids
        assert {(self.status(number) or {})["cluster_id"] for number in self.numbers} == ids
        assert len(self.broker_cluster_ids()) == 1
        names = {self.name(number) for number in self.numbers}
        assert all(self.member_names(number) == names for number in self.numbers)

    def member_names(self, number: int) -> set[str]:
        """Whom this broker lists. Between opening its ports and the end of its boot, it answers with status 500."""

        def rows() -> Any:
            status, found = self.api(number, "/api/nodes?columns=name", *self._monitor())
            return None if status == 500 else found

        return {one["name"] for one in wait_until(rows, PATIENCE_SECONDS, "the broker lists its members")}

    def broker_cluster_ids(self) -> set[str]:
        """RabbitMQ's own id of the cluster, asked of every broker as soon as it lets the administrator in."""
        path = "/api/global-parameters/internal_cluster_id"
        answers = (
            wait_until(lambda n=number: (a := self.api(n, path))[0] == 200 and a, PATIENCE_SECONDS, "the id")
            for number in self.numbers
        )
        return {values["value"] for _, values in answers}

    def _monitor(self) -> tuple[str, str]:
        """The supervisors' own account, which is there before all others."""
        return MONITOR_USER, monitor_password(Secret(self.secret("cookie"))).value

    @contextmanager
    def channel(self, number: int, user: str = "admin", password: str | None = None) -> Iterator[Any]:
        credentials = pika.PlainCredentials(user, password if password is not None else self.secret("admin"))
        parameters = pika.ConnectionParameters(
            host=HOST,
            port=self.demo.node(number).amqp_port,
            virtual_host="/fog",
            credentials=credentials,
            blocked_connection_timeout=20,
            socket_timeout=10,
        )
        connection = pika.BlockingConnection(parameters)
        try:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel
        finally:
            if connection.is_open:
                connection.close()

    def amqp_is_open(self, number: int) -> bool:
        connection = http.client.HTTPConnection(HOST, self.demo.node(number).amqp_port, timeout=2)
        try:
            connection.connect()
        except OSError:
            return False
        finally:
            connection.close()
        return True

    def process_text(self) -> str:
        """Arguments and environments of everything that runs."""
        texts = []
        for number in self.numbers:
            for process in node.processes(self.demo, number):
                texts += arguments_of(process)
                texts.append(read_file(process.pid, "environ").decode("utf-8", "replace"))
        return "\n".join(texts)

    def describe(self) -> str:
        """The last lines of every node, for a test that failed."""
        parts = []
        for number in self.numbers:
            parts.append(f"--- {self.name(number)} ---")
            parts += watch.telling_lines(self.demo.log_file(number), 40)
        return "\n".join(parts)


def publish_confirmed(cluster: Cluster, number: int, bodies: list[bytes]) -> None:
    """Publish until each body is confirmed. A refusal is no promise: RabbitMQ 3.10 goes on refusing on a channel
    that was opened while the queue had no leader, so every try has a connection of its own."""
    left = list(bodies)

    def all_confirmed() -> bool:
        try:
            with cluster.channel(number) as channel:
                while left:
                    channel.basic_publish("tasks.direct", "normal", left[0], PERSISTENT, mandatory=True)
                    left.pop(0)
        except pika.exceptions.NackError:
            return False
        return True

    wait_until(all_confirmed, PATIENCE_SECONDS, f"{left!r} are confirmed")


def get_message(channel: BlockingChannel, queue: str) -> tuple[Any, Any, bytes] | None:
    """Method, properties and body; to be acknowledged."""
    got = channel.basic_get(queue)
    return got if got[0] is not None else None


def await_ready(channel: BlockingChannel, queue: str, count: int) -> None:
    """Until so many messages can be delivered: what a consumer gives back as it closes returns after its connection."""

    def ready() -> int:
        return int(channel.queue_declare(queue, passive=True).method.message_count)

    wait_until(lambda: ready() == count, PATIENCE_SECONDS, f"{queue} has {count} messages ready")


def drain(channel: BlockingChannel, queue: str) -> list[bytes]:
    """The bodies of all messages in the queue, which are gone then."""
    bodies = []
    while (got := channel.basic_get(queue, auto_ack=True))[0] is not None:
        bodies.append(got[2])
    return bodies


def _basic(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
