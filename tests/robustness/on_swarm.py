"""The stack on a Swarm as a cluster under test, reached from any of its managers; nothing of it has to be published."""

import base64
import http.client
import json
import os
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import docker

from rmqcluster.client import Server, Servers
from rmqcluster.core.model import Policy
from rmqcluster.errors import OperationRefused
from rmqcluster.retry import Retry, changes
from rmqcluster.swarm.deploy import tls
from rmqcluster.swarm.deploy.inside import BROKERS, REDIS, Inside, redis_cli
from rmqcluster.swarm.engine import containers
from rmqcluster.swarm.engine.client import Engine, docker_errors
from rmqcluster.swarm.facts import EngineUnavailable, Service, SwarmTask
from rmqcluster.swarm.project import wanted as project

from . import gate

AMQP, MANAGEMENT, SUPERVISOR = 5672, 15672, 15680
AMQPS, HTTPS = 5671, 15671
HTTP_SECONDS = 3.0
WELL_SECONDS = 120.0
KILL_SECONDS = 60.0
POLL_SECONDS = 0.2
# Beside the engine's socket of the host that has the container: requests to its API, one after the other.
_ASK = """
import http.client, json, socket, sys
class Connection(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect("/var/run/docker.sock")
for method, path, body in json.loads(sys.argv[1]):
    connection = Connection("localhost", timeout=60)
    connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
    answer = connection.getresponse()
    said = answer.read()  # of a wait: the end of what is waited for
    if answer.status >= 300:
        sys.exit(f"{method} {path}: {said}")
"""
_WIPE = "find /disk -mindepth 1 -delete"
Request = tuple[str, str, object]


def await_whole(inside: Inside, say: Callable[[str], None], when: str, seconds: float) -> None:
    """Raises OperationRefused unless the cluster is healthy and all replicas have caught up in time."""

    def lacking() -> str:
        try:
            said = inside.rmqcluster("wait", "--whole", "--timeout", "0")
        except EngineUnavailable as error:
            return str(error)
        return "" if said.code == 0 else said.err.partition("\n")[0] or f"wait exited with {said.code}"

    tell = changes(lambda words: say(f"  {when}: {words}"))
    if words := Retry(seconds, 1.0).until_gone(lambda: tell(lacking())):
        raise OperationRefused(f"not within {seconds:g} s, {when}: {words}. See: rmqcluster status")


class SwarmTarget:
    """The stack that `make up` deployed from this directory. Raises OperationRefused when it is not whole."""

    def __init__(
        self, say: Callable[[str], None], environ: Mapping[str, str] = os.environ, further: Sequence[str] = ()
    ) -> None:
        """`further`: what is to be reached beside the brokers, like `postgres:5432`."""
        self._ends = ExitStack()
        self._killed_on: dict[str, str] = {}  # hosts by member: Swarm soon forgets the tasks of a service at 0 replicas
        self.project = project.find(Path.cwd(), environ)
        self._stack = self.project.stack
        self.tls = ssl.create_default_context(cafile=self._ca()) if self.project.uses_tls else None
        self._doors = (AMQPS, HTTPS) if self.tls else (AMQP, MANAGEMENT)
        with ExitStack() as unfinished:
            unfinished.callback(self.close)
            self.engine = Engine(environ)
            self._ends.callback(self.engine.close)
            self._inside = self._ends.enter_context(Inside(self.engine, self._stack))
            if not set(BROKERS) <= self.engine.services(self._stack).keys():
                raise OperationRefused(f"stack {self._stack} is not deployed. Type:  rmqcluster up")
            await_whole(self._inside, say, "before the test", WELL_SECONDS)
            self._host, self._ports = self._open_gate(further)
            Retry(WELL_SECONDS, POLL_SECONDS, (OSError, http.client.HTTPException)).call(self._pass_gate)
            unfinished.pop_all()
        variables = self.project.variables
        self.ttl_seconds = float(variables.get("RMQCLUSTER_TTL_SECONDS") or Policy().ttl_seconds)
        self.settle_seconds = float(variables.get("RMQCLUSTER_SETTLE_SECONDS") or Policy().settle_seconds)

    def _ca(self) -> Path:
        return Path(self.project.variables.get(tls.CA) or tls.directory(self.project) / "ca.pem")

    def _open_gate(self, further: Sequence[str]) -> tuple[str, dict[str, int]]:
        """Where the brokers' ports are found from here: `rabbitmq1:5672` -> port."""
        targets = [*further, *(f"{name}:{port}" for name in BROKERS for port in (*self._doors, SUPERVISOR))]
        inner = [gate.FIRST_PORT + number for number in range(len(targets))]
        argv = ["python3", "-c", Path(gate.__file__).read_text(), *targets]
        container = self._ends.enter_context(
            containers.one_shot(self.engine, self._stack, BROKERS[0], argv=argv, ports=inner)
        )
        with docker_errors():
            bound = self.engine.api.inspect_container(container)["NetworkSettings"]["Ports"]
        outer = {int(name.partition("/")[0]): int(places[0]["HostPort"]) for name, places in bound.items() if places}
        me = self.engine.my_node()
        address = next(node.address for node in self.engine.nodes() if node.id == me)
        host = address if address not in ("", "0.0.0.0") else "127.0.0.1"
        return host, {target: outer[port] for target, port in zip(targets, inner, strict=True)}

    def _pass_gate(self) -> None:
        """Through the port that it opens last. Docker's proxy accepts a connection before the gate listens."""
        with closing(self.connection(self.nodes()[-1], SUPERVISOR)) as connection:
            connection.request("GET", "/status")
            connection.getresponse()

    def address(self, inside: str) -> tuple[str, int]:
        return self._host, self._ports[inside]

    def nodes(self) -> list[str]:
        return [f"rabbit@{name}" for name in BROKERS]

    def servers(self) -> Servers:
        variables = self.project.variables
        account = (variables.get("MQ_ADMIN_USER", "admin"), variables["MQ_ADMIN_PASS"], "/fog")
        ports = {name: self._ports[f"{name}:{self._doors[0]}"] for name in BROKERS}
        listed = (Server(self._host, port, *account, tls=bool(self.tls), name=name) for name, port in ports.items())
        return Servers(listed, tls=self.tls)

    def kill(self, node_name: str) -> None:
        """SIGKILL of its container; the service then waits without a task, so that the loss can be looked at."""
        service = self.engine.services(self._stack)[_host(node_name)]
        self._killed_on[node_name] = self._running(service).node_id
        self._kill_container(service)
        self._scale(service, 0)
        deadline = time.monotonic() + KILL_SECONDS
        while left := [one for one in self.engine.tasks(service.id) if not one.is_over]:
            assert time.monotonic() < deadline, f"{service.name} was not gone within {KILL_SECONDS:g} s"
            # Swarm drops the removal ("update out of sequence") if it meets the restart of the killed task.
            if any(one.wanted in ("ready", "running") for one in left):
                self._scale(service, 0)
            time.sleep(POLL_SECONDS)

    def _scale(self, service: Service, replicas: int) -> None:
        mode, api = docker.types.ServiceMode("replicated", replicas), self.engine.api
        version = int(api.inspect_service(service.id)["Version"]["Index"])
        api.update_service(service.id, version, mode=mode, fetch_current_spec=True)

    def _kill_container(self, service: Service) -> None:
        self.tell_container(self._running(service), "kill")

    def tell_container(self, task: SwarmTask, verb: str) -> None:
        """`kill`, `pause` or `unpause`, on whichever host it is."""
        if task.node_id == self.engine.my_node():
            getattr(self.engine.api, verb)(task.container)
        else:
            self._ask_host(task.node_id, ("POST", f"/containers/{task.container}/{verb}", None))

    def _running(self, service: Service) -> SwarmTask:
        return next(task for task in self.engine.tasks(service.id) if task.runs)

    def _ask_host(self, node_id: str, *requests: Request) -> None:
        """Of the engine on that host."""
        image = self.engine.services(self._stack)[BROKERS[0]].image
        argv = ["python3", "-c", _ASK, json.dumps(requests)]
        said = containers.on_hosts(self.engine, self._stack, image, argv, KILL_SECONDS, [node_id])
        assert said[node_id].code == 0, f"the engine of {node_id} refused: {said[node_id].err}"

    def renew_redis(self) -> None:
        """Swarm starts it again."""
        self._kill_container(self.engine.services(self._stack)[REDIS])

    def redis(self, *command: str) -> None:
        said = self._inside.run(REDIS, redis_cli(*command))
        assert said.code == 0, f"redis-cli {command[0]}: {said.err}"

    def wipe(self, node_name: str) -> None:
        """By a container of its own, on the host where the killed one was."""
        service = self.engine.services(self._stack)[_host(node_name)]
        volume, name = f"{self._stack}_{service.name}_data", f"{self._stack}_wipe"
        made = {
            "Image": service.image,
            "Entrypoint": ["sh", "-c", _WIPE],
            "User": "0",
            "HostConfig": {"Binds": [f"{volume}:/disk"]},
        }
        self._ask_host(
            self._killed_on[node_name],
            ("POST", f"/containers/create?name={name}", made),
            ("POST", f"/containers/{name}/start", None),
            ("POST", f"/containers/{name}/wait", None),
            ("DELETE", f"/containers/{name}?force=1&v=1", None),
        )

    def hang(self, node_name: str, seconds: float) -> None:
        task = self._running(self.engine.services(self._stack)[_host(node_name)])
        self.tell_container(task, "pause")
        try:
            time.sleep(seconds)
        finally:
            self.tell_container(task, "unpause")

    def start(self, node_name: str) -> None:
        self._scale(self.engine.services(self._stack)[_host(node_name)], 1)

    def status(self, asked: str) -> Mapping[str, Any] | None:
        try:
            found = self._get(asked, SUPERVISOR, "/status", {})
        except OSError:
            return None
        return found if isinstance(found, dict) else None

    def queues(self, asked: str) -> list[Mapping[str, Any]]:
        account = self.servers().listed[0]
        token = base64.b64encode(f"{account.user}:{account.password}".encode()).decode()
        path = "/api/queues/%2Ffog?disable_stats=true&enable_queue_totals=true"
        rows = self._get(asked, self._doors[1], path, {"Authorization": f"Basic {token}"})
        return [row for row in rows if isinstance(row, dict)] if isinstance(rows, list) else []

    def connection(self, asked: str, port: int, seconds: float = HTTP_SECONDS) -> http.client.HTTPConnection:
        """Raises OSError."""
        found = http.client.HTTPConnection(*self.address(f"{_host(asked)}:{port}"), timeout=seconds)
        if self.tls and port == HTTPS:
            found.connect()
            found.sock = self.tls.wrap_socket(found.sock, server_hostname=_host(asked))
        return found

    def _get(self, asked: str, port: int, path: str, headers: Mapping[str, str]) -> object:
        """Raises OSError without a usable answer."""
        connection = self.connection(asked, port)
        try:
            connection.request("GET", path, headers={**headers, "Host": f"{_host(asked)}:{port}"})
            return json.loads(connection.getresponse().read())
        except (http.client.HTTPException, ValueError) as error:
            raise OSError(f"{asked} gave no usable answer: {error}") from error
        finally:
            connection.close()

    def close(self) -> None:
        self._ends.close()


def _host(node_name: str) -> str:
    return node_name.partition("@")[2]
