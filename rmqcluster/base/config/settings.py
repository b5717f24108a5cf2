"""What a row of `table` is, and the typed records that `load` fills from the rows."""

from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Generic

from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.base.config.parse import Parser, T
from rmqcluster.base.config.policy import MONITOR_USER as MONITOR_USER
from rmqcluster.base.config.policy import Policy, Removal


@dataclass(frozen=True, slots=True)
class Setting(Generic[T]):
    """One variable. `default` is text as in a configuration file; None if there is none."""

    name: str
    default: str | None
    parse: Parser[T]
    meaning: str = ""  # for the docs, of a row that is generated and so has no docstring
    secret: bool = False  # may also be given as NAME_FILE, the path of a file that holds it
    member_only: bool = False  # not needed by commands that only read the cluster's state
    shown: bool = False  # in /config and in bundles, where all others are masked
    services: tuple[str, ...] = ()  # roles in the stack that get it, if `.env` has another value than the default
    record: type | None = None  # which `load` fills with it
    field: str = ""  # of that record; by default the name without its first word, in lower case

    @property
    def names(self) -> tuple[str, ...]:
        return (self.name, f"{self.name}_FILE") if self.secret else (self.name,)


class Section:
    """Adds rows to a table. `shared` are options of `Setting` for all of them; a row's own win."""

    def __init__(self, rows: list[Setting[Any]], **shared: Any) -> None:
        self._rows, self._shared = rows, shared

    def masked(self, name: str, default: str | None, parser: Parser[T], **options: Any) -> Setting[T]:
        options.setdefault("field", name.partition("_")[2].lower())
        self._rows.append(row := Setting(name, default, parser, **self._shared | options))
        return row

    def shown(self, name: str, default: str | None, parser: Parser[T], **options: Any) -> Setting[T]:
        return self.masked(name, default, parser, shown=True, **options)

    def secret(self, name: str, default: str | None, parser: Parser[str], **options: Any) -> Setting[str]:
        return self.masked(name, default, parser, secret=True, **options)


@dataclass(frozen=True, slots=True)
class Secret:
    """A value that is never printed."""

    value: str = field(repr=False)

    def __str__(self) -> str:
        return "****"

    def __bool__(self) -> bool:
        return bool(self.value)


class Rights(StrEnum):
    """What an account may do; its tag in the broker."""

    ADMINISTRATOR = "administrator"
    SCHEDULER = "scheduler"
    WORKER = "worker"
    APPLICATION = "application"


@dataclass(frozen=True, slots=True)
class Account:
    """A RabbitMQ user that is provisioned from the environment."""

    name: str
    password: Secret
    rights: Rights
    vhost: str | None = None  # an application's own


@dataclass(frozen=True, slots=True)
class RedisSettings:
    """How to reach the coordinator. `url` (redis://, rediss://, redis+sentinel://) wins over the parts."""

    host: str = "redis"
    port: int = 6379
    user: str | None = None
    password: Secret | None = None
    password_file: Path | None = None  # read again at every reconnect, so that a rotation needs no restart
    url: Secret | None = None
    tls: bool = False  # of `host` and `port`; a URL has its scheme
    ca: Path | None = None  # trusted beside the system's CAs

    @property
    def address(self) -> str:
        """`host:port` for people; never the credentials."""
        if self.url is None:
            return f"{self.host}:{self.port}"
        return self.url.value.split("://", 1)[-1].rsplit("@", 1)[-1].split("/", 1)[0].split("?", 1)[0]


class TlsMode(StrEnum):
    OFF = "off"
    BOTH = "both"  # TLS ports beside the plain ones; members still talk to each other in plain
    ONLY = "only"


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """RMQCLUSTER_TLS, its PEM files and its ports. A member with TLS has all three files."""

    mode: TlsMode = TlsMode.OFF
    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    amqp_port: int = 5671
    management_port: int = 15671
    public_cert: Path | None = None
    public_key: Path | None = None

    @property
    def is_on(self) -> bool:
        return self.mode is not TlsMode.OFF

    @property
    def is_only(self) -> bool:
        return self.mode is TlsMode.ONLY


@dataclass(frozen=True, slots=True)
class Paths:
    """RabbitMQ's directories and files, by its own variables and defaults."""

    mnesia_base: Path = Path("/var/lib/rabbitmq/mnesia")  # RABBITMQ_MNESIA_BASE
    home: Path = Path("/var/lib/rabbitmq")  # HOME of the broker: the cookie is there
    config_file: Path = Path("/etc/rabbitmq/rabbitmq.conf")  # RABBITMQ_CONFIG_FILE
    config_files: Path = Path("/etc/rabbitmq/conf.d/*.conf")  # RABBITMQ_CONFIG_FILES
    enabled_plugins: Path = Path("/etc/rabbitmq/enabled_plugins")  # RABBITMQ_ENABLED_PLUGINS_FILE
    definitions: Path = Path("/etc/rabbitmq/definitions.json")  # RMQCLUSTER_DEFINITIONS
    advanced_config: Path = Path("/etc/rabbitmq/advanced.config")  # RABBITMQ_ADVANCED_CONFIG_FILE


@dataclass(frozen=True, slots=True)
class Settings:
    """One member's whole configuration, checked."""

    node: str  # RABBITMQ_NODENAME, always with its host part
    cookie: Secret
    redis: RedisSettings = field(default_factory=RedisSettings)
    policy: Policy = field(default_factory=Policy)
    paths: Paths = field(default_factory=Paths)
    prefix: str = "rabbitmq"
    accounts: tuple[Account, ...] = ()
    http_bind: str = "0.0.0.0"  # noqa: S104 - the cluster network must reach it; it is never published
    http_port: int = 15680
    scheduler: tuple[str, int] | None = None  # host and port; asked for the status page only
    http_login_port: int | None = None  # for browsers outside of the cluster's network
    http_hosts: tuple[str, ...] = ()  # further host names that requests may use
    http_token: Secret | None = None  # for requests that change something; without it there are none
    management_port: int = 15672  # RMQCLUSTER_MANAGEMENT_PORT
    amqp_port: int = 5672  # RABBITMQ_NODE_PORT
    epmd_port: int = 4369  # ERL_EPMD_PORT
    host_id: str | None = None
    log: str = "text"  # or "json"
    variables: tuple[tuple[str, str], ...] = ()  # RabbitMQ's and Erlang's own, passed on as they are
    effective: tuple[tuple[str, str | None], ...] = field(default=(), compare=False)  # by variable, for anybody to see
    warnings: tuple[str, ...] = ()  # shown at start and by doctor
    peer_timeout_seconds: float = 15.0  # the grace period; 0 leaves it to net_ticktime
    rabbitmq_dir: Path | None = None  # the installation to run
    vhost: str = "/fog"  # where the shipped topology and the tasks are
    tasks: bool = False  # provision the queues of tasks, whatever the definitions hold
    advertised_host: str | None = None  # for stream clients
    advertised_stream_port: int | None = None
    tls: TlsSettings = field(default_factory=TlsSettings)
    other_cookies: tuple[Secret, ...] = ()  # of a rotation, for a command that runs beside no member's volume
    quorum_vhosts: tuple[str, ...] = ()  # names, or "all"
    warning_patience: float = 1.0
    notify_url: Secret | None = None
    heartbeat_url: Secret | None = None
    notify_ca: Path | None = None
    connections_max: int | None = None  # of one account in the whole cluster; 0 removes a limit, None leaves it
    remove_temporary_queues: Removal | None = None  # None acts as `exited`, but is nobody's choice
    transient_queues: bool | None = None
    mqtt_quorum_sessions: bool | None = None
    advertised_stream_tls_port: int | None = None
    setup: ContainerSetup = ContainerSetup.NONE
    default_account: Account | None = None  # RABBITMQ_DEFAULT_USER; only a cluster that was founded with it has it
    login_check_seconds: float = 60.0  # 0 turns the check off

    @property
    def known_accounts(self) -> tuple[Account, ...]:
        """Those that a command may log in with; the one that may not exist comes last."""
        return (*self.accounts, self.default_account) if self.default_account else self.accounts

    @property
    def host(self) -> str:
        """The host part of the node name; peers reach this member's ports there."""
        return self.node.split("@", 1)[1]
