"""The demo's own record: which nodes, ports and processes belong to it. Written atomically, without any secret."""

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, TypeVar

from rmqcluster import __version__
from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DEMO
from rmqcluster.base.config.load import OTHER_COOKIES_VARIABLE
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.table import SCHEDULER_ADDRESS
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.demo import layout, passed_on
from rmqcluster.errors import OperationRefused, WrongArgument

FORMAT = 1
HOST = "127.0.0.1"
MARKER = "RABBITMQ_DEMO"  # the broker's tools only pass on variables that begin with RABBITMQ_
APP_ROLE = "postgres-app"  # the secret of the applications' role in PostgreSQL
SECRETS = ("cookie", "redis", "admin", "scheduler", "worker", "application", "http", APP_ROLE)
SECRET_SUFFIX = ".secret"  # noqa: S105 - of a file name
LOOPBACK_ONLY = "-kernel inet_dist_use_interface {127,0,0,1}"
ADMIN_USER = "admin"
PREFIX = "rabbitmq"
OWN_VHOST = {"MQ_APP1_VHOST": "app1"}  # stored in `settings`: the running members of an older demo do not have it
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class TlsUse:
    """What a server was given last. `certificate` changes with each renewal."""

    mode: TlsMode = TlsMode.OFF
    certificate: str = ""


@dataclass(frozen=True, slots=True)
class Setup:
    """What one member is started with. `revision` also names the directory of its copies of the demo's files."""

    revision: str
    size: int
    rabbitmq_directory: str | None
    rabbitmq_series: str | None
    unknown: tuple[str, ...] = ()  # files that were edited between its start and the copy
    tls: TlsUse = TlsUse()
    quorum_vhosts: str = ""


@dataclass(frozen=True, slots=True)
class NodeState:
    """One member: its name, its ports, and the supervisor that was started last.

    Without a `setup`, as earlier releases left it, it starts with the demo's own files, size and RabbitMQ.
    """

    number: int
    amqp_port: int
    management_port: int
    dist_port: int
    http_port: int
    supervisor: ProcessId | None = None
    setup: Setup | None = None
    previous: Setup | None = None  # what a rollback restores
    amqps_port: int = 0  # until the demo first has TLS
    management_tls_port: int = 0
    release: str = ""  # the rmqcluster that started the supervisor; earlier releases did not record it
    plugin_ports: Mapping[str, int] = field(default_factory=dict, hash=False)  # by the stem of the listener's keys

    @property
    def tls(self) -> TlsUse:
        return self.setup.tls if self.setup else TlsUse()

    def amqp_address(self, mode: TlsMode) -> str:
        """The URL of a client that uses TLS wherever this mode offers it."""
        return f"amqp://{HOST}:{self.amqp_port}" if mode is TlsMode.OFF else f"amqps://{HOST}:{self.amqps_port}"

    @property
    def name(self) -> str:
        return f"rmq{self.number}@localhost"

    @property
    def is_up(self) -> bool:
        return self.supervisor is not None and self.supervisor.is_alive()


@dataclass(frozen=True, slots=True)
class ServiceState:
    """Redis, epmd, PostgreSQL, a scheduler or a worker."""

    port: int
    process: ProcessId | None = None
    release: str = ""  # as for a member

    @property
    def is_up(self) -> bool:
        return self.process is not None and self.process.is_alive()


@dataclass(frozen=True, slots=True)
class DemoApp:
    """The user's functions. `revision` and `packages` name our directories; the paths are the user's."""

    modules: Sequence[str]
    revision: str
    source: str
    secrets: str = ""
    packages: str = ""
    env_file: str = ""


@dataclass(frozen=True, slots=True)
class DemoState:
    """Everything about one demo. `settings` are added for every supervisor and client.

    `size` and the RabbitMQ are the wanted ones, from which `nodes` differ during a change.
    """

    id: str
    directory: Path
    size: int
    nodes: tuple[NodeState, ...]
    redis: ServiceState
    epmd: ServiceState
    settings: Mapping[str, str] = field(default_factory=dict)
    tasks: Mapping[str, ServiceState] = field(default_factory=dict)  # PostgreSQL, scheduler and workers, if wanted
    rabbitmq_directory: str | None = None  # of its scripts
    rabbitmq_series: str | None = None
    removed: tuple[NodeState, ...] = ()  # they keep their ports and directories for their return
    intent: str = ""  # of a rollout
    tasks_stopped: bool = False
    tasks_size: int | None = None  # how many servers the scheduler and the workers were told; None: all
    tls: TlsMode = TlsMode.OFF  # wanted
    redis_tls: TlsUse = TlsUse()
    redis_tls_port: int = 0
    tasks_tls: TlsUse = TlsUse()
    app: DemoApp | None = None
    worker_settings: Mapping[str, str] = field(default_factory=dict)  # with which the workers were started
    quorum_vhosts: str = ""  # the wanted RMQCLUSTER_QUORUM_VHOSTS
    applied: str = ""  # a hash of the definitions.json that was last applied without a restart
    development_worker: ProcessId | None = None  # while it runs, the workers do not
    proxy: ProcessId | None = None  # the HAProxy that was started last
    proxy_ports: Mapping[str, int] = field(default_factory=dict)  # by the name of its listener

    @property
    def tls_in_use(self) -> TlsMode:
        """The mode in which a command reaches every member, also during a change."""
        modes = {one.tls.mode for one in self.nodes}
        return next(mode for mode in (TlsMode.ONLY, TlsMode.OFF, TlsMode.BOTH) if mode in modes)

    def management_addresses(self) -> dict[str, str]:
        """Node name -> "host:port", for a command with the `client_environment`."""
        is_only = self.tls_in_use is TlsMode.ONLY
        return {one.name: f"{HOST}:{one.management_tls_port if is_only else one.management_port}" for one in self.nodes}

    def node(self, number: int) -> NodeState:
        """Raises WrongArgument when there is no such node."""
        for node in self.nodes:
            if node.number == number:
                return node
        numbers = ", ".join(str(node.number) for node in self.nodes)
        raise WrongArgument(f"this demo has no node {number}; it has {numbers}")

    def with_node(self, changed: NodeState) -> "DemoState":
        return replace(self, nodes=tuple(changed if node.number == changed.number else node for node in self.nodes))

    def ports(self) -> set[int]:
        """All that belong to the demo, whether or not anything listens there."""
        found = {
            self.redis.port,
            self.epmd.port,
            *(one.port for one in self.tasks.values()),
            *self.proxy_ports.values(),
        }
        for one in (*self.nodes, *self.removed):
            found |= {one.amqp_port, one.management_port, one.dist_port, one.http_port, *one.plugin_ports.values()}
            found |= {one.amqps_port, one.management_tls_port, self.redis_tls_port} - {0}
        metrics = self.settings.get(SCHEDULER_ADDRESS.name, "").rpartition(":")[2]
        return found | ({int(metrics)} if metrics.isdecimal() else set())

    def files_directory(self, node: NodeState) -> Path:
        """Where this member reads rabbitmq.conf, definitions.json and enabled_plugins."""
        return self.node_directory(node.number) / "setups" / node.setup.revision if node.setup else self.directory

    def secret_file(self, name: str, node: NodeState | None = None) -> Path:
        """A member that was started during a rotation has its own copy."""
        own = self.files_directory(node) / f"{name}{SECRET_SUFFIX}" if node and node.setup else None
        return own if own and os.access(own, os.F_OK) else self.directory / "secrets" / name

    def settings_directory(self, node: NodeState | None = None) -> Path:
        """Of the settings that are `passed_on`: this member's, else the wanted ones."""
        return self.files_directory(node) if node else self.directory / "secrets"

    def next_secret_file(self, name: str) -> Path:
        return self.directory / "secrets" / "next" / name

    def tls_file(self, name: str) -> Path:
        """Of `ca`, or the certificate and key of `member`, `redis` or `postgres`."""
        return self.directory / "tls" / f"{name}.pem"

    def app_directory(self) -> Path:
        return self.directory / "app"

    def node_directory(self, number: int) -> Path:
        return self.directory / f"node{number}"

    def log_file(self, number: int) -> Path:
        return self.node_directory(number) / "log" / "supervisor.log"

    def marker(self, what: str = "") -> str:
        """Begins the environment entry of every process of `what` (`node2`, `redis`), or of the whole demo."""
        return f"{MARKER}={self.id}-{what}" + ("." if what else "")


def release_differences(*parts: NodeState | ServiceState) -> list[str]:
    """A process runs the rmqcluster that started it, whatever was installed since."""
    others = {part.release for part in parts if part.is_up} - {__version__}
    return [f"rmqcluster: {release or 'an earlier release'} -> {__version__}" for release in sorted(others)]


def save(state: DemoState) -> None:
    if not (ignore := state.directory / ".gitignore").exists():  # it is often in a project, and holds secrets
        write_file(ignore, b"*\n", mode=0o644)
    content = json.dumps({"format": FORMAT, **asdict(state)}, indent=1, default=str).encode() + b"\n"
    write_file(state.directory / layout.STATE_FILE, content, mode=0o644)


def load(directory: Path) -> DemoState:
    """The demo of this directory. Raises OperationRefused when there is none, or its record makes no sense."""
    path = directory / layout.STATE_FILE
    try:
        record: Any = parse_json(path.read_bytes())
        return _parse(record)
    except FileNotFoundError:
        raise OperationRefused(f"there is no demo in {directory.absolute()}. Type: {DEMO}") from None
    except (ValueError, KeyError, TypeError) as error:
        raise OperationRefused(
            f"{path.absolute()} is invalid ({error!r}): stop its processes, then remove the directory"
        ) from error


def client_environment(directory: Path) -> dict[str, str]:
    """The settings with which a command speaks to the demo; secrets by file. Raises OperationRefused without one."""
    state = load(directory)
    first = next((node for node in state.nodes if node.is_up), state.nodes[0])
    own = {"RABBITMQ_NODENAME": first.name, "RABBITMQ_NODE_PORT": str(first.amqp_port)}
    own["RMQCLUSTER_DEFINITIONS"] = str(state.files_directory(first) / "definitions.json")
    own |= {"ERL_EPMD_PORT": str(state.epmd.port), "RABBITMQ_CTL_ERL_ARGS": LOOPBACK_ONLY}
    if directory_of_scripts := (first.setup or state).rabbitmq_directory:
        own["RMQCLUSTER_RABBITMQ_DIR"] = directory_of_scripts
    if os.access(state.next_secret_file("cookie"), os.F_OK):
        own[OTHER_COOKIES_VARIABLE] = str(state.next_secret_file("cookie"))
    return common_environment(state) | own | tls_environment(state, first, state.tls_in_use)


def tls_environment(state: DemoState, node: NodeState, mode: TlsMode) -> dict[str, str]:
    """For this member, or a command beside it."""
    found: dict[str, str] = {}
    if mode is not TlsMode.OFF or state.redis_tls.mode is TlsMode.ONLY:
        found |= {"REDIS_TLS": "1", "REDIS_PORT": str(state.redis_tls_port)}
        found |= {"RMQCLUSTER_TLS_CA": str(state.tls_file("ca"))}
    if mode is not TlsMode.OFF:
        found |= dict.fromkeys(("RMQCLUSTER_TLS_CERT", "RMQCLUSTER_TLS_KEY"), str(state.tls_file("member")))
        found |= {"RMQCLUSTER_TLS": mode.value, "RMQCLUSTER_AMQPS_PORT": str(node.amqps_port)}
        found |= {"RMQCLUSTER_MANAGEMENT_TLS_PORT": str(node.management_tls_port)}
    return found


def common_environment(state: DemoState, node: NodeState | None = None) -> dict[str, str]:
    """The settings that members and clients share."""
    quorum_vhosts = (node.setup if node and node.setup else state).quorum_vhosts
    return {
        **({"RMQCLUSTER_QUORUM_VHOSTS": quorum_vhosts} if quorum_vhosts else {}),
        "REDIS_HOST": HOST,
        "REDIS_PORT": str(state.redis.port),
        "REDIS_PASS_FILE": str(state.secret_file("redis", node)),
        "RABBITMQ_ERLANG_COOKIE_FILE": str(state.secret_file("cookie", node)),
        "RMQCLUSTER_SIZE": str(state.size),
        "RMQCLUSTER_PREFIX": PREFIX,
        "RMQCLUSTER_DEFINITIONS": str(state.directory / "definitions.json"),
        "MQ_ADMIN_USER": ADMIN_USER,
        "MQ_ADMIN_PASS_FILE": str(state.secret_file("admin", node)),
        **_account(state, node, "MQ_SCHEDULER", "scheduler", "scheduler"),
        **_account(state, node, "MQ_APP1", "app1", "application"),
        **{f"MQ_NODE{number}_WORKER": f"worker{number}" for number in (1, 2, 3)},
        **{f"MQ_NODE{number}_PASS_FILE": str(state.secret_file("worker", node)) for number in (1, 2, 3)},
        **state.settings,
        **passed_on.environment(state.settings_directory(node)),
    }


def _account(state: DemoState, node: NodeState | None, stem: str, user: str, secret: str) -> dict[str, str]:
    """Empty for an older demo that does not have this account yet."""
    file = state.secret_file(secret, node)
    return {f"{stem}_USER": user, f"{stem}_PASS_FILE": str(file)} if os.access(file, os.F_OK) else {}


def _parse(record: Any) -> DemoState:
    if record["format"] != FORMAT:
        raise ValueError(f"format {record['format']!r}, this version reads {FORMAT}")
    nodes = tuple(map(_node, record["nodes"]))
    redis, epmd = (_part(ServiceState, record[name], "process") for name in ("redis", "epmd"))
    tasks = {name: _part(ServiceState, one, "process") for name, one in record.get("tasks", {}).items()}
    directory, settings = Path(record["directory"]), record["settings"]
    rabbitmq = record.get("rabbitmq_directory"), record.get("rabbitmq_series")
    plain = "intent", "tasks_stopped", "tasks_size", "redis_tls_port", "worker_settings", "quorum_vhosts", "applied"
    later = {name: record[name] for name in plain if name in record}
    if app := record.get("app"):
        places = app["revision"], app["source"], app["secrets"], app["packages"], app.get("env_file", "")
        later["app"] = DemoApp(tuple(app["modules"]), *places)
    later |= {name: _tls_use(record.get(name)) for name in ("redis_tls", "tasks_tls")}
    later |= {name: ProcessId(**record[name]) for name in ("development_worker", "proxy") if record.get(name)}
    later["proxy_ports"] = record.get("proxy_ports", {})
    later["tls"] = TlsMode(record.get("tls", TlsMode.OFF))
    later["removed"] = tuple(map(_node, record.get("removed", ())))
    return DemoState(record["id"], directory, record["size"], nodes, redis, epmd, settings, tasks, *rabbitmq, **later)


def _node(record: dict[str, Any]) -> NodeState:
    setups = {name: _setup(record[name]) if record.get(name) else None for name in ("setup", "previous")}
    added_later = {"amqps_port": 0, "management_tls_port": 0, "plugin_ports": {}}
    return _part(NodeState, {**added_later, **record, **setups}, "supervisor")


def _setup(record: dict[str, Any]) -> Setup:
    record = {"quorum_vhosts": "", **record}
    known = {field.name: record[field.name] for field in fields(Setup) if field.name != "tls"}
    return Setup(**known | {"unknown": tuple(record["unknown"]), "tls": _tls_use(record.get("tls"))})


def _tls_use(record: dict[str, Any] | None) -> TlsUse:
    return TlsUse(TlsMode(record["mode"]), record["certificate"]) if record else TlsUse()


def _part(kind: type[T], record: dict[str, Any], process: str) -> T:
    """Fields that `kind` does not have are ignored: another version may have started the demo."""
    record = {"release": "", **record}
    known = {field.name: record[field.name] for field in fields(kind)}  # type: ignore[arg-type]
    return kind(**known | {process: record[process] and ProcessId(**record[process])})
