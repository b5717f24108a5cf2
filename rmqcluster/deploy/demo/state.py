"""The demo's record, `state.json`: which nodes, ports and processes belong to it.

The record is written atomically, and contains no secret. This module also derives the demo's paths from it, and the
environment variables for its members and for commands.

The demo's *own files* are those that the user edits in its directory, such as `rabbitmq.conf`. A member runs with
copies of them, which belong to its `Setup`.
"""

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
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

FORMAT = 1  # the version of the record's format
HOST = "127.0.0.1"
# The environment variable by which the demo's processes are found. The broker's tools pass on only variables that
# begin with RABBITMQ_.
MARKER = "RABBITMQ_DEMO"
APP_ROLE = "postgres-app"  # names the file with the password of the applications' role in PostgreSQL
SECRETS = ("cookie", "redis", "admin", "scheduler", "worker", "application", "http", APP_ROLE)  # file names
SECRET_SUFFIX = ".secret"  # noqa: S105 - ends the file name of a member's own copy of a secret
LOOPBACK_ONLY = "-kernel inet_dist_use_interface {127,0,0,1}"
ADMIN_USER = "admin"
PREFIX = "rabbitmq"
# This is stored in a demo's `settings`, instead of applying to every demo, because the running members of an
# older demo do not have it.
OWN_VHOST = {"MQ_APP1_VHOST": "app1"}
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class TlsUse:
    """The TLS mode and certificate that a server was last given. `certificate` is a hash, which a renewal changes."""

    mode: TlsMode = TlsMode.OFF
    certificate: str = ""


@dataclass(frozen=True, slots=True)
class Setup:
    """What one member is started with: the cluster's size, a RabbitMQ installation, TLS, and copies of the files.

    `revision` identifies the setup, and names the directory that holds those copies.
    """

    revision: str
    size: int
    rabbitmq_directory: str | None
    rabbitmq_series: str | None
    # The files that were edited after the member started and before they were copied, so that it is unknown which
    # content it runs with.
    unknown: tuple[str, ...] = ()
    tls: TlsUse = TlsUse()
    quorum_vhosts: str = ""


@dataclass(frozen=True, slots=True)
class NodeState:
    """One member: its number, its ports, and the supervisor that was started last.

    A member that an earlier release created has no `setup`. It starts with the demo's own files, size and RabbitMQ.
    """

    number: int
    amqp_port: int
    management_port: int
    dist_port: int
    http_port: int
    supervisor: ProcessId | None = None
    setup: Setup | None = None
    previous: Setup | None = None  # what a rollback restores
    amqps_port: int = 0  # both TLS ports are 0 until the demo first uses TLS
    management_tls_port: int = 0
    release: str = ""  # the rmqcluster that started the supervisor; earlier releases did not record it
    # The ports of plugins' listeners, by the common prefix of each listener's keys in `rabbitmq.conf`.
    plugin_ports: Mapping[str, int] = field(default_factory=dict, hash=False)

    @property
    def tls(self) -> TlsUse:
        return self.setup.tls if self.setup else TlsUse()

    def amqp_address(self, mode: TlsMode) -> str:
        """Return this member's URL for a client, which uses TLS unless `mode` is off."""
        return f"amqp://{HOST}:{self.amqp_port}" if mode is TlsMode.OFF else f"amqps://{HOST}:{self.amqps_port}"

    @property
    def name(self) -> str:
        return f"rmq{self.number}@localhost"

    @property
    def is_up(self) -> bool:
        """Whether its supervisor's process is alive. Its broker may still be down."""
        return self.supervisor is not None and self.supervisor.is_alive()


@dataclass(frozen=True, slots=True)
class ServiceState:
    """The port and process of Redis, epmd, PostgreSQL, or another service, whose port is 0."""

    port: int
    process: ProcessId | None = None
    release: str = ""  # the version of rmqcluster that started it, if that was recorded

    @property
    def is_up(self) -> bool:
        return self.process is not None and self.process.is_alive()


@dataclass(frozen=True, slots=True)
class DemoApp:
    """The user's project, whose functions the workers run as tasks.

    `revision` and `packages` name directories in the demo's `app/`, which hold the copy of the code and its
    requirements. `source`, `secrets` and `env_file` are the paths that the user gave.
    """

    modules: Sequence[str]
    revision: str
    source: str
    secrets: str = ""
    packages: str = ""
    env_file: str = ""


@dataclass(frozen=True, slots=True)
class DemoState:
    """The record of one demo.

    `settings` are environment variables that every supervisor and command gets. `size` and the RabbitMQ installation
    are the wanted ones, so `nodes` may differ from them during a change.
    """

    id: str
    directory: Path
    size: int
    nodes: tuple[NodeState, ...]
    redis: ServiceState
    epmd: ServiceState
    settings: Mapping[str, str] = field(default_factory=dict)
    tasks: Mapping[str, ServiceState] = field(default_factory=dict)  # PostgreSQL, scheduler and workers, if wanted
    rabbitmq_directory: str | None = None  # where the scripts of the wanted RabbitMQ are
    rabbitmq_series: str | None = None
    removed: tuple[NodeState, ...] = ()  # former members, which keep their ports and directories in case they return
    intent: str = ""  # what an unfinished rollout has stored, as the text of an `Intent`
    tasks_stopped: bool = False  # the services in `tasks` were switched off, and keep their data
    tasks_size: int | None = None  # how many members the scheduler and the workers know of; None means all
    tls: TlsMode = TlsMode.OFF  # the wanted mode
    redis_tls: TlsUse = TlsUse()
    redis_tls_port: int = 0
    tasks_tls: TlsUse = TlsUse()  # for PostgreSQL, the scheduler and the workers
    app: DemoApp | None = None
    worker_settings: Mapping[str, str] = field(default_factory=dict)  # the variables that the workers were started with
    quorum_vhosts: str = ""  # the wanted RMQCLUSTER_QUORUM_VHOSTS
    applied: str = ""  # a hash of the definitions.json that was last applied without a restart
    development_worker: ProcessId | None = None  # while this process runs, it replaces the demo's workers
    proxy: ProcessId | None = None  # the HAProxy that was started last
    proxy_ports: Mapping[str, int] = field(default_factory=dict)  # by the name of its listener
    backup: ServiceState | None = None  # the shell that restarts the backup service; None unless that is deployed

    @property
    def tls_in_use(self) -> TlsMode:
        """The TLS mode with which a command can reach every member, even while their modes differ during a change."""
        modes = {node.tls.mode for node in self.nodes}
        return next(mode for mode in (TlsMode.ONLY, TlsMode.OFF, TlsMode.BOTH) if mode in modes)

    def management_addresses(self) -> dict[str, str]:
        """Return "host:port" of each node's management API, for a command that has the `client_environment`."""
        is_tls_only = self.tls_in_use is TlsMode.ONLY
        return {
            node.name: f"{HOST}:{node.management_tls_port if is_tls_only else node.management_port}"
            for node in self.nodes
        }

    def node(self, number: int) -> NodeState:
        """Return the member with this number. Raises WrongArgument if there is none."""
        for node in self.nodes:
            if node.number == number:
                return node
        numbers = ", ".join(str(node.number) for node in self.nodes)
        raise WrongArgument(f"this demo has no node {number}; it has {numbers}")

    def with_node(self, changed: NodeState) -> "DemoState":
        """Return a copy of this record in which `changed` replaces the member with the same number."""
        return replace(self, nodes=tuple(changed if node.number == changed.number else node for node in self.nodes))

    def ports(self) -> set[int]:
        """Return all ports that are assigned to the demo, whether or not anything listens on them."""
        ports = {
            self.redis.port,
            self.epmd.port,
            *(service.port for service in self.tasks.values()),
            *self.proxy_ports.values(),
        }
        for node in (*self.nodes, *self.removed):
            ports |= {node.amqp_port, node.management_port, node.dist_port, node.http_port, *node.plugin_ports.values()}
            ports |= {node.amqps_port, node.management_tls_port, self.redis_tls_port} - {0}
        metrics_port = self.settings.get(SCHEDULER_ADDRESS.name, "").rpartition(":")[2]
        return ports | ({int(metrics_port)} if metrics_port.isdecimal() else set())

    def files_directory(self, node: NodeState) -> Path:
        """Return the directory from which this member reads rabbitmq.conf, definitions.json and enabled_plugins."""
        return self.node_directory(node.number) / "setups" / node.setup.revision if node.setup else self.directory

    def secret_file(self, name: str, node: NodeState | None = None) -> Path:
        """Return the path of the file with this secret.

        A member that was started during a rotation has its own copy, which is returned if that member is given.
        """
        own_copy = self.files_directory(node) / f"{name}{SECRET_SUFFIX}" if node and node.setup else None
        return own_copy if own_copy and os.access(own_copy, os.F_OK) else self.directory / "secrets" / name

    def settings_directory(self, node: NodeState | None = None) -> Path:
        """Return the directory of the settings in `passed_on.py`: `node`'s copies, or without it the wanted ones."""
        return self.files_directory(node) if node else self.directory / "secrets"

    def next_secret_file(self, name: str) -> Path:
        """Return the path at which a secret's new value waits during a rotation."""
        return self.directory / "secrets" / "next" / name

    def tls_file(self, name: str) -> Path:
        """Return the path of a PEM file: `ca`, or the certificate and key of `member`, `redis` or `postgres`."""
        return self.directory / "tls" / f"{name}.pem"

    def app_directory(self) -> Path:
        return self.directory / "app"

    def node_directory(self, number: int) -> Path:
        return self.directory / f"node{number}"

    def log_file(self, number: int) -> Path:
        return self.node_directory(number) / "log" / "supervisor.log"

    def marker(self, what: str = "") -> str:
        """Return the environment entry that marks the processes of one part, such as `node2` or `redis`.

        Without `what`, return the prefix that the entries of all the demo's processes share.
        """
        return f"{MARKER}={self.id}-{what}" + ("." if what else "")


def release_differences(*parts: NodeState | ServiceState) -> list[str]:
    """Return a line for the plan for each other release of rmqcluster that these processes still run.

    A process runs the release that started it, whatever has been installed since.
    """
    other_releases = {part.release for part in parts if part.is_up} - {__version__}
    return [f"rmqcluster: {release or 'an earlier release'} -> {__version__}" for release in sorted(other_releases)]


def save(state: DemoState) -> None:
    """Write the record into the demo's directory, and add a `.gitignore` there if it is missing."""
    # The directory is often inside the user's repository, and holds secrets.
    if not (gitignore := state.directory / ".gitignore").exists():
        write_file(gitignore, b"*\n", mode=0o644)
    content = json.dumps({"format": FORMAT, **asdict(state)}, indent=1, default=str).encode() + b"\n"
    write_file(state.directory / layout.STATE_FILE, content, mode=0o644)


def load(directory: Path) -> DemoState:
    """Read the record of the demo in this directory. Raises OperationRefused if it is missing or invalid."""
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
    """Return the environment variables with which a command talks to the demo. Secrets are given as files.

    The command acts as if it ran beside the first member that is up, or beside the very first if none is. Raises
    OperationRefused if there is no demo.
    """
    state = load(directory)
    member = next((node for node in state.nodes if node.is_up), state.nodes[0])
    variables = {"RABBITMQ_NODENAME": member.name, "RABBITMQ_NODE_PORT": str(member.amqp_port)}
    variables["RMQCLUSTER_DEFINITIONS"] = str(state.files_directory(member) / "definitions.json")
    variables |= {"ERL_EPMD_PORT": str(state.epmd.port), "RABBITMQ_CTL_ERL_ARGS": LOOPBACK_ONLY}
    if directory_of_scripts := (member.setup or state).rabbitmq_directory:
        variables["RMQCLUSTER_RABBITMQ_DIR"] = directory_of_scripts
    return common_environment(state) | variables | _cookies(state) | tls_environment(state, member, state.tls_in_use)


def _cookies(state: DemoState) -> dict[str, str]:
    """Return a command's variables for the cookies of a rotation. The new one leads once every member has it."""
    old = state.secret_file("cookie")
    new = state.next_secret_file("cookie")
    if not os.access(new, os.F_OK):
        return {}
    with suppress(OSError):  # the rotation may just have ended
        if {state.secret_file("cookie", node).read_bytes() for node in state.nodes} == {new.read_bytes()}:
            return {"RABBITMQ_ERLANG_COOKIE_FILE": str(new), OTHER_COOKIES_VARIABLE: str(old)}
    return {OTHER_COOKIES_VARIABLE: str(new)}


def tls_environment(state: DemoState, node: NodeState, mode: TlsMode) -> dict[str, str]:
    """Return the TLS variables for this member in this mode, or for a command that runs beside it."""
    variables: dict[str, str] = {}
    if mode is not TlsMode.OFF or state.redis_tls.mode is TlsMode.ONLY:
        variables |= {"REDIS_TLS": "1", "REDIS_PORT": str(state.redis_tls_port)}
        variables |= {"RMQCLUSTER_TLS_CA": str(state.tls_file("ca"))}
    if mode is not TlsMode.OFF:
        variables |= dict.fromkeys(("RMQCLUSTER_TLS_CERT", "RMQCLUSTER_TLS_KEY"), str(state.tls_file("member")))
        variables |= {"RMQCLUSTER_TLS": mode.value, "RMQCLUSTER_AMQPS_PORT": str(node.amqps_port)}
        variables |= {"RMQCLUSTER_MANAGEMENT_TLS_PORT": str(node.management_tls_port)}
    return variables


def common_environment(state: DemoState, node: NodeState | None = None) -> dict[str, str]:
    """Return the environment variables that members and commands share.

    With `node`, they have that member's own secrets and settings, which may differ during a change.
    """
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


def _account(state: DemoState, node: NodeState | None, prefix: str, user: str, secret_name: str) -> dict[str, str]:
    """Return the variables for one account's user and password, or none if an older demo lacks that account."""
    file = state.secret_file(secret_name, node)
    return {f"{prefix}_USER": user, f"{prefix}_PASS_FILE": str(file)} if os.access(file, os.F_OK) else {}


def _parse(record: Any) -> DemoState:
    """Build a `DemoState` from its JSON. Fields that earlier releases did not write get their defaults."""
    if record["format"] != FORMAT:
        raise ValueError(f"format {record['format']!r}, this version reads {FORMAT}")
    nodes = tuple(map(_node, record["nodes"]))
    redis, epmd = (_part(ServiceState, record[name], "process") for name in ("redis", "epmd"))
    tasks = {name: _part(ServiceState, service, "process") for name, service in record.get("tasks", {}).items()}
    directory = Path(record["directory"])
    settings = record["settings"]
    installation = record.get("rabbitmq_directory"), record.get("rabbitmq_series")
    plain_names = (
        "intent",
        "tasks_stopped",
        "tasks_size",
        "redis_tls_port",
        "worker_settings",
        "quorum_vhosts",
        "applied",
    )
    optional_fields = {name: record[name] for name in plain_names if name in record}
    if app := record.get("app"):
        app_fields = app["revision"], app["source"], app["secrets"], app["packages"], app.get("env_file", "")
        optional_fields["app"] = DemoApp(tuple(app["modules"]), *app_fields)
    optional_fields |= {name: _tls_use(record.get(name)) for name in ("redis_tls", "tasks_tls")}
    optional_fields |= {name: ProcessId(**record[name]) for name in ("development_worker", "proxy") if record.get(name)}
    optional_fields["backup"] = record.get("backup") and _part(ServiceState, record["backup"], "process")
    optional_fields["proxy_ports"] = record.get("proxy_ports", {})
    optional_fields["tls"] = TlsMode(record.get("tls", TlsMode.OFF))
    optional_fields["removed"] = tuple(map(_node, record.get("removed", ())))
    return DemoState(
        record["id"], directory, record["size"], nodes, redis, epmd, settings, tasks, *installation, **optional_fields
    )


def _node(record: dict[str, Any]) -> NodeState:
    setups = {name: _setup(record[name]) if record.get(name) else None for name in ("setup", "previous")}
    added_later = {"amqps_port": 0, "management_tls_port": 0, "plugin_ports": {}}
    return _part(NodeState, {**added_later, **record, **setups}, "supervisor")


def _setup(record: dict[str, Any]) -> Setup:
    record = {"quorum_vhosts": "", **record}
    values = {field.name: record[field.name] for field in fields(Setup) if field.name != "tls"}
    values["unknown"] = tuple(record["unknown"])
    return Setup(**values, tls=_tls_use(record.get("tls")))


def _tls_use(record: dict[str, Any] | None) -> TlsUse:
    return TlsUse(TlsMode(record["mode"]), record["certificate"]) if record else TlsUse()


def _part(kind: type[T], record: dict[str, Any], process_field: str) -> T:
    """Build a `NodeState` or `ServiceState` from its JSON. `process_field` names its field with a process id.

    Fields that `kind` does not have are ignored, because another release may have started the demo.
    """
    record = {"release": "", **record}
    values = {field.name: record[field.name] for field in fields(kind)}  # type: ignore[arg-type]
    return kind(**values | {process_field: record[process_field] and ProcessId(**record[process_field])})
