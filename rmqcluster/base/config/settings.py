"""The types behind the settings: `Setting`, a row of `table.py`, and the records that `load.py` fills from the rows."""

from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Generic

from rmqcluster.base.config import files, parse
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.base.config.parse import Parser, T
from rmqcluster.base.config.policy import Policy, Removal
from rmqcluster.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class Setting(Generic[T]):
    """The description of one environment variable. `default` is text, as in a `.env` file, or None if there is none."""

    name: str
    default: str | None
    parse: Parser[T]
    meaning: str = ""  # its description in the manual, if the row is generated and so has no string below it
    secret: bool = False  # whether it may also be given as NAME_FILE, the path of a file that holds it
    member_only: bool = False  # True if only members need it, so that commands merely warn of a bad value
    shown: bool = False  # whether /config and support bundles show its value; all other values are masked
    services: tuple[str, ...] = ()  # the roles of the stack's services that get it, if `.env` overrides the default
    record: type | None = None  # the dataclass into which `load` puts its value
    field: str = ""  # the field of that dataclass; by default the name without its first word, in lower case

    @property
    def names(self) -> tuple[str, ...]:
        """The variables through which it can be set: its name, and for a secret also `NAME_FILE`."""
        return (self.name, f"{self.name}_FILE") if self.secret else (self.name,)


class Section:
    """Adds rows to the list `rows`. `shared` holds default options of `Setting` for all of them."""

    def __init__(self, rows: list[Setting[Any]], **shared: Any) -> None:
        self._rows = rows
        self._shared = shared

    def masked(self, name: str, default: str | None, parser: Parser[T], **options: Any) -> Setting[T]:
        """Add and return a setting whose value is never shown."""
        options.setdefault("field", name.partition("_")[2].lower())
        self._rows.append(row := Setting(name, default, parser, **self._shared | options))
        return row

    def shown(self, name: str, default: str | None, parser: Parser[T], **options: Any) -> Setting[T]:
        """Add and return a setting whose value anybody may see."""
        return self.masked(name, default, parser, shown=True, **options)

    def secret(self, name: str, default: str | None, parser: Parser[str], **options: Any) -> Setting[str]:
        """Add and return a setting whose value is never shown, and which may also be given as a file."""
        return self.masked(name, default, parser, secret=True, **options)


@dataclass(frozen=True, slots=True)
class Secret:
    """A value that `str` and `repr` hide, so that it is not printed by accident."""

    value: str = field(repr=False)

    def __str__(self) -> str:
        return "****"

    def __bool__(self) -> bool:
        return bool(self.value)


class Rights(StrEnum):
    """The kind of an account, which decides what it may do. It is also the account's tag in the broker."""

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
    vhost: str | None = None  # the virtual host that an application has to itself, if any


@dataclass(frozen=True, slots=True)
class RedisSettings:
    """How to reach Redis.

    A `url` (redis://, rediss:// or redis+sentinel://) replaces `host`, `port` and `tls`. It replaces `user` and
    `password` only if it has its own.
    """

    host: str = "redis"
    port: int = 6379
    user: str | None = None
    password: Secret | None = None
    password_file: Path | None = None  # read again at every reconnect, so that a rotation needs no restart
    url: Secret | None = None
    tls: bool = False  # applies to `host` and `port`; with a URL, its scheme decides
    ca: Path | None = None  # CAs that are trusted in addition to the system's
    host_file: Path | None = None

    def current_host(self) -> str:
        """Return the host that `host_file` names now, or `host` if there is no such file with a valid name."""
        if self.host_file is not None:
            with suppress(ConfigurationError, ValueError):
                return parse.host(files.read_text(self.host_file).strip())
        return self.host

    @property
    def address(self) -> str:
        """The `host:port` to show in messages. It never includes the credentials."""
        if self.url is None:
            return f"{self.current_host()}:{self.port}"
        without_scheme = self.url.value.split("://", 1)[-1]
        without_login = without_scheme.rsplit("@", 1)[-1]
        return without_login.split("/", 1)[0].split("?", 1)[0]


class TlsMode(StrEnum):
    OFF = "off"
    BOTH = "both"  # TLS ports beside the plain ones; traffic between members stays unencrypted
    ONLY = "only"  # no plain ports, and mutual TLS between members


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """The mode from RMQCLUSTER_TLS, the PEM files and the TLS ports. A member with TLS has `ca`, `cert` and `key`."""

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
    """RabbitMQ's directories and files, as RabbitMQ's own variables and defaults name them."""

    mnesia_base: Path = Path("/var/lib/rabbitmq/mnesia")  # RABBITMQ_MNESIA_BASE
    home: Path = Path("/var/lib/rabbitmq")  # the broker's HOME, where its cookie file is
    config_file: Path = Path("/etc/rabbitmq/rabbitmq.conf")  # RABBITMQ_CONFIG_FILE
    config_files: Path = Path("/etc/rabbitmq/conf.d/*.conf")  # RABBITMQ_CONFIG_FILES
    enabled_plugins: Path = Path("/etc/rabbitmq/enabled_plugins")  # RABBITMQ_ENABLED_PLUGINS_FILE
    definitions: Path = Path("/etc/rabbitmq/definitions.json")  # RMQCLUSTER_DEFINITIONS
    advanced_config: Path = Path("/etc/rabbitmq/advanced.config")  # RABBITMQ_ADVANCED_CONFIG_FILE


@dataclass(frozen=True, slots=True)
class Settings:
    """The complete, validated configuration of a member or a command. `table.py` describes the settings behind it."""

    node: str  # RABBITMQ_NODENAME, always with its host part
    cookie: Secret
    redis: RedisSettings = field(default_factory=RedisSettings)
    policy: Policy = field(default_factory=Policy)
    paths: Paths = field(default_factory=Paths)
    prefix: str = "rabbitmq"
    accounts: tuple[Account, ...] = ()
    http_bind: str = "0.0.0.0"  # noqa: S104 - the cluster network must reach it
    http_port: int = 15680
    scheduler: tuple[str, int] | None = None  # the host and port from which the status reads whether tasks can run
    http_login: bool = False  # whether `http_port` and RabbitMQ's metrics ask for a login
    http_login_port: int | None = None  # for browsers outside of the cluster's network
    http_hosts: tuple[str, ...] = ()  # further host names that requests may use
    http_token: Secret | None = None  # authorises requests that change something; without it, they are refused
    management_port: int = 15672  # RMQCLUSTER_MANAGEMENT_PORT
    amqp_port: int = 5672  # RABBITMQ_NODE_PORT
    epmd_port: int = 4369  # ERL_EPMD_PORT
    host_id: str | None = None
    log: str = "text"  # or "json"
    variables: tuple[tuple[str, str], ...] = ()  # RabbitMQ's and Erlang's own variables, which are passed on unchanged
    # Each setting's name and value, masked unless its row is `shown`, so that anybody may see them.
    effective: tuple[tuple[str, str | None], ...] = field(default=(), compare=False)
    warnings: tuple[str, ...] = ()  # shown at start and by doctor
    peer_timeout_seconds: float = 15.0  # the grace period; 0 leaves it to net_ticktime
    rabbitmq_dir: Path | None = None  # the installation to run
    vhost: str = "/fog"  # where the shipped topology and the tasks are
    tasks: bool = False  # provision the queues of tasks, whatever the definitions hold
    advertised_host: str | None = None  # for stream clients
    advertised_stream_port: int | None = None
    tls: TlsSettings = field(default_factory=TlsSettings)
    # The other cookies of a rotation, for a command that cannot read the keyring on a member's volume.
    other_cookies: tuple[Secret, ...] = ()
    quorum_vhosts: tuple[str, ...] = ()  # names, or "all"
    warning_patience: float = 1.0
    notify_url: Secret | None = None
    heartbeat_url: Secret | None = None
    notify_ca: Path | None = None
    connections_max: int | None = None  # per account, in the whole cluster; 0 removes a limit, and None leaves it
    remove_temporary_queues: Removal | None = None  # None acts as `exited`, but shows that the operator has not chosen
    transient_queues: bool | None = None
    mqtt_quorum_sessions: bool | None = None
    copy_results: bool | None = None  # None acts as True, but shows that the operator has not chosen
    replay_hours: int | None = None  # None acts as 0, but shows that the operator has not chosen
    found_as_standby: bool | None = None
    advertised_stream_tls_port: int | None = None
    setup: ContainerSetup = ContainerSetup.NONE
    # From RABBITMQ_DEFAULT_USER. The account exists only if the cluster was founded with that setting.
    default_account: Account | None = None
    login_check_seconds: float = 60.0  # 0 turns the check off
    members_per_host: int = 1  # they share its memory
    console_url: str | None = None  # where a browser reaches the management UI

    @property
    def known_accounts(self) -> tuple[Account, ...]:
        """The accounts with which a command may try to log in. The default account comes last, as it may not exist."""
        return (*self.accounts, self.default_account) if self.default_account else self.accounts

    @property
    def host(self) -> str:
        """The host part of the node name, at which peers reach this member's ports."""
        return self.node.split("@", 1)[1]
