"""The driver of a deployed stack, from any manager of its Swarm. Nothing of the stack has to be published."""

import http.client
import json
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import docker
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry as RedisRetry

from rmqcluster.base.retry import Retry, changes
from rmqcluster.client import Server, Servers
from rmqcluster.deploy.swarm.deploy import tls
from rmqcluster.deploy.swarm.deploy.inside import BROKERS, Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service, SwarmTask
from rmqcluster.deploy.swarm.project import wanted
from rmqcluster.deploy.swarm.project.ports import REDIS_PORTS
from rmqcluster.errors import OperationRefused
from tests.support.drivers import gate
from tests.support.drivers.driver import ANSWER_SECONDS, REDIS, Driver, Finished

AMQP, MANAGEMENT, SUPERVISOR = 5672, 15672, 15680
AMQPS, HTTPS = 5671, 15671
WELL_SECONDS = 120.0
KILL_SECONDS = 60.0
COMMAND_SECONDS = 1200.0
POLL_SECONDS = 0.2
GATE = ("python3", "-c", Path(gate.__file__).read_text())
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
Request = tuple[str, str, object]


def await_caught_up(inside: Inside, say: Callable[[str], None], when: str, seconds: float) -> None:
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


class SwarmDriver(Driver):
    """The stack that `up` deployed from `directory`. Raises OperationRefused when it is not whole.

    It may be an operator's own stack, so `close` heals it and leaves nothing behind.
    """

    overhead_seconds = 3.0  # Swarm reports the end of a task, and scales a service, only after a delay

    def __init__(
        self,
        say: Callable[[str], None],
        environ: Mapping[str, str] = os.environ,
        further: Sequence[str] = (),
        directory: Path | None = None,
    ) -> None:
        """`further`: what is to be reached beside the brokers and Redis, like `postgres:5432`."""
        self._environ, self._directory = dict(environ), directory or Path.cwd()
        # The host of each service that waits without a task: Swarm soon forgets the tasks of such a service.
        self._ended_on: dict[str, str] = {}
        self._frozen: dict[str, SwarmTask] = {}
        self._stack = self.project.stack
        self.tls = ssl.create_default_context(cafile=self._ca()) if self.project.uses_tls else None
        self._amqp_port, self._management_port, self._redis_port = (
            (AMQPS, HTTPS, REDIS_PORTS.tls) if self.tls else (AMQP, MANAGEMENT, REDIS_PORTS.plain)
        )
        with ExitStack() as self._ends:
            self._engine = self._ends.enter_context(closing(Engine(environ)))
            self._my_node = self._engine.my_node()
            self._members = [name for name in MEMBERS if name in self.engine.services(self._stack)]
            if not set(BROKERS) <= set(self._members):
                raise OperationRefused(f"stack {self._stack} is not deployed. Type:  rmqcluster up")
            with Inside(self.engine, self._stack) as inside:
                await_caught_up(inside, say, "before the test", WELL_SECONDS)
            self._redis_account = self._find_redis_account()
            ports = self._amqp_port, self._management_port, SUPERVISOR
            of_members = [f"{name}:{port}" for name in self._members for port in ports]
            self._open_gate([*further, f"{REDIS}:{self._redis_port}", *of_members])
            self._await_gate()
            self._ends = self._ends.pop_all()

    @property
    def engine(self) -> Engine:
        """Of a manager."""
        return self._engine

    @property
    def project(self) -> wanted.Project:
        """As its `.env` is now, since commands change that."""
        file = wanted.dotenv(self._directory, self._environ)
        return _project(self._directory, tuple(self._environ.items()), file.exists() and file.read_bytes())

    @property
    def settings(self) -> Mapping[str, str]:
        return self.project.variables

    # Operating and looking

    def nodes(self) -> list[str]:
        return [f"rabbit@{name}" for name in self._members]

    def run(self, *words: str) -> Finished:
        argv = [sys.executable, "-m", "rmqcluster", "--stack", str(self._directory), *words]
        environment = self._environ | self.engine.program_environment()
        return subprocess.run(
            argv, env=environment, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
        )

    def address(self, inside: str) -> tuple[str, int]:
        """Where `rabbitmq1:5672` is found from here."""
        return self._gate_host, self._gate_ports[inside]

    def servers(self) -> Servers:
        account = (self.settings.get("MQ_ADMIN_USER", "admin"), self.settings["MQ_ADMIN_PASS"], "/fog")
        places = {name: self.address(f"{name}:{self._amqp_port}") for name in self._members}
        listed = (Server(*place, *account, tls=bool(self.tls), name=name) for name, place in places.items())
        return Servers(listed, tls=self.tls)

    def status(self, node: str) -> Mapping[str, Any] | None:
        try:
            report = json.loads(self._ask_supervisor(node))
        except (OSError, http.client.HTTPException, ValueError):
            return None
        return report if isinstance(report, dict) else None

    def management(self, node: str, seconds: float = ANSWER_SECONDS) -> http.client.HTTPConnection:
        name = service_of(node)
        connection = http.client.HTTPConnection(*self.address(f"{name}:{self._management_port}"), timeout=seconds)
        if self.tls:
            connection.connect()
            connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=name)
        return connection

    def redis(self) -> "redis.Redis":
        user, variable = self._redis_account
        # The certificate is checked against the stack's authority, but it does not name the gate.
        secure = {"ssl": True, "ssl_ca_certs": str(self._ca()), "ssl_check_hostname": False} if self.tls else {}
        return redis.Redis(
            *self.address(f"{REDIS}:{self._redis_port}"),
            username=user,
            password=self.settings[variable],
            decode_responses=True,
            socket_timeout=5,
            retry=RedisRetry(NoBackoff(), 0),
            **secure,
        )

    def broker_process(self, node: str) -> Hashable | None:
        """Of a host whose engine cannot be asked from here, only the container is known."""
        engines, name = self._engines(), service_of(node)
        for engine in engines.values():
            if container := containers.local(engine, self._stack, name):
                return _broker_in(engine, container)
        return self._container_elsewhere(name)

    # Faults

    def kill(self, *nodes: str) -> None:
        if len(nodes) > 1:
            for node in nodes:
                self.freeze(node)  # so that none sees another die
        self._end("kill", [service_of(node) for node in nodes])

    def stop(self, *nodes: str) -> list[int]:
        return self._end("kill?signal=TERM", [service_of(node) for node in nodes])

    def start(self, *nodes: str) -> None:
        for name in map(service_of, nodes):
            self._scale(self._service(name), 1)
            self._ended_on.pop(name, None)

    def wipe(self, node: str) -> None:
        self.delete_files(node, "*")

    def delete_files(self, node: str, pattern: str) -> None:
        """By a container of its own, on the host where the killed one was."""
        service = self._service(service_of(node))
        volume, name = f"{self._stack}_{service.name}_data", f"{self._stack}_wipe"
        container = {
            "Image": service.image,
            "Entrypoint": ["find", "/disk", "-mindepth", "1", "-name", pattern, "-delete"],
            "User": "0",
            "HostConfig": {"Binds": [f"{volume}:/disk"], "NetworkMode": "none"},
        }
        self._ask_host(
            self._ended_on[service.name],
            ("POST", f"/containers/create?name={name}", container),
            ("POST", f"/containers/{name}/start", None),
            ("POST", f"/containers/{name}/wait", None),
            ("DELETE", f"/containers/{name}?force=1&v=1", None),
        )

    def freeze(self, node: str) -> None:
        if (name := service_of(node)) not in self._frozen:
            self._frozen[name] = self._running(name)
            self.tell_container(self._frozen[name], "pause")

    def thaw(self, node: str) -> None:
        if (task := self._frozen.pop(service_of(node), None)) is None:
            return
        # Swarm may have replaced it meanwhile.
        if any(other.id == task.id and other.runs for other in self.engine.tasks(self._service(service_of(node)).id)):
            self.tell_container(task, "unpause")

    def kill_redis(self) -> None:
        self._end("kill", [REDIS])

    def start_redis(self) -> None:
        """On several hosts Swarm may choose another one, whose disk has older data or none."""
        self.start(REDIS)
        with self.redis() as client:
            Retry(WELL_SECONDS, POLL_SECONDS, (redis.RedisError,)).call(client.ping)

    def freeze_redis(self) -> None:
        self.freeze(REDIS)

    def thaw_redis(self) -> None:
        self.thaw(REDIS)

    def tell_container(self, task: SwarmTask, verb: str) -> None:
        """`kill`, `pause` or `unpause`, on whichever host it is."""
        self._ask_host(task.node_id, ("POST", f"/containers/{task.container}/{verb}", None))

    # Afterwards

    def heal(self) -> None:
        with ExitStack() as repairs:  # each is tried, also when another fails
            for name in self._ended_on:
                repairs.callback(self.start_redis if name == REDIS else partial(self.start, name))
            for name in self._frozen:
                repairs.callback(self.thaw, name)

    def close(self) -> None:
        with self._ends:
            self.heal()

    # The way in

    def _ca(self) -> Path:
        return Path(self.settings.get(tls.CA) or tls.directory(self.project) / "ca.pem")

    def _find_redis_account(self) -> tuple[str, str]:
        """Its user, and the variable with its password. The Redis of an early release has no administrator."""
        service = self.engine.services(self._stack).get(REDIS)
        has_admin = service is not None and "redis_admin_pass" in service.template
        return ("admin", wanted.REDIS_ADMIN) if has_admin else ("default", "REDIS_PASS")

    def _open_gate(self, places: Sequence[str]) -> None:
        """A container on this host, with a free port for each of them."""
        inner = gate.ports(places)
        visit = containers.one_shot(self.engine, self._stack, BROKERS[0], [*GATE, *places], list(inner.values()))
        container = self._ends.enter_context(visit)
        with docker_errors():
            bound = self.engine.api.inspect_container(container)["NetworkSettings"]["Ports"]
        self._gate_ports = {place: int(bound[f"{port}/tcp"][0]["HostPort"]) for place, port in inner.items()}
        address = next(node.address for node in self.engine.nodes() if node.id == self._my_node)
        self._gate_host = address if address not in ("", "0.0.0.0") else "127.0.0.1"

    def _await_gate(self) -> None:
        """Docker's proxy accepts a connection before the gate listens."""
        for node in self.nodes():
            Retry(WELL_SECONDS, POLL_SECONDS, (OSError, http.client.HTTPException)).call(
                partial(self._ask_supervisor, node)
            )

    def _ask_supervisor(self, node: str) -> bytes:
        place = f"{service_of(node)}:{SUPERVISOR}"
        with closing(http.client.HTTPConnection(*self.address(place), timeout=ANSWER_SECONDS)) as connection:
            connection.request("GET", "/status", headers={"Host": place})
            return connection.getresponse().read()

    # Services and containers

    def _engines(self) -> Mapping[str, Engine]:
        """Those that can be asked from here, by the id of their node."""
        return {self._my_node: self.engine}

    def _container_elsewhere(self, name: str) -> str | None:
        tasks = self.engine.tasks(self._service(name).id)
        return next((task.container for task in tasks if task.runs and task.node_id not in self._engines()), None)

    def _service(self, name: str) -> Service:
        return self.engine.services(self._stack)[name]

    def _running(self, name: str) -> SwarmTask:
        """Swarm calls a task running only after its first health check."""
        service = self._service(name)
        tasks = Retry(WELL_SECONDS, POLL_SECONDS).until(lambda: [t for t in self.engine.tasks(service.id) if t.runs])
        assert tasks, f"{name} did not run within {WELL_SECONDS:g} s"
        return tasks[0]

    def _end(self, verb: str, names: Sequence[str]) -> list[int]:
        """Their exit codes. Each service is scaled to nothing as soon as its container has ended."""
        tasks = {name: self._running(name) for name in names}

        def end(name: str) -> int:
            task, service = tasks[name], self._service(name)
            self._ended_on[name] = task.node_id
            self.tell_container(task, verb)
            self._frozen.pop(name, None)
            code = self._exit_code(task)
            self._keep_away(service)
            return code

        with ThreadPoolExecutor(len(names)) as pool:
            return list(pool.map(end, names))

    def _exit_code(self, task: SwarmTask) -> int:
        def codes() -> list[int]:
            status = self.engine.api.inspect_task(task.id)["Status"]
            return [] if status["State"] == "running" else [int(status["ContainerStatus"]["ExitCode"])]

        ended = Retry(KILL_SECONDS, POLL_SECONDS / 4).until(codes)
        assert ended, f"container {task.container[:12]} did not end within {KILL_SECONDS:g} s"
        return ended[0]

    def _keep_away(self, service: Service) -> None:
        self._scale(service, 0)
        deadline = time.monotonic() + KILL_SECONDS
        while left := [task for task in self.engine.tasks(service.id) if not task.is_over]:
            assert time.monotonic() < deadline, f"{service.name} was not gone within {KILL_SECONDS:g} s"
            # Swarm drops the removal ("update out of sequence") if it meets the restart of the killed task.
            if any(task.wanted in ("ready", "running") for task in left):
                self._scale(service, 0)
            time.sleep(POLL_SECONDS)

    def _scale(self, service: Service, replicas: int) -> None:
        mode, api = docker.types.ServiceMode("replicated", replicas), self.engine.api
        version = int(api.inspect_service(service.id)["Version"]["Index"])
        api.update_service(service.id, version, mode=mode, fetch_current_spec=True)

    def _ask_host(self, node_id: str, *requests: Request) -> None:
        """Of the engine on that host."""
        if engine := self._engines().get(node_id):
            for method, path, body in requests:
                answer = engine.api.request(method, f"{engine.api.base_url}{path}", json=body, timeout=KILL_SECONDS)
                assert answer.ok, f"{method} {path}: {answer.text}"
            return
        argv = ["python3", "-c", _ASK, json.dumps(requests)]
        said = containers.on_hosts(
            self.engine, self._stack, self._service(BROKERS[0]).image, argv, KILL_SECONDS, [node_id]
        )
        assert said[node_id].code == 0, f"the engine of {node_id} refused: {said[node_id].err}"


def service_of(node: str) -> str:
    """`rabbitmq2` of `rabbit@rabbitmq2`. A service's own name stays as it is."""
    return node.rpartition("@")[2]


@lru_cache(maxsize=1)
def _project(directory: Path, environ: tuple[tuple[str, str], ...], _dotenv: object) -> wanted.Project:
    return wanted.find(directory, dict(environ))


def _broker_in(engine: Engine, container: str) -> Hashable | None:
    """The Erlang VM that was told to start RabbitMQ; those of its tools were told other things."""
    try:
        processes = engine.api.top(container, ps_args="-eww -o pid,args")["Processes"]
    except docker.errors.APIError:  # the container has just ended
        return None
    return next(((container, pid) for pid, line in processes if "beam.smp" in line and " -s rabbit " in line), None)
