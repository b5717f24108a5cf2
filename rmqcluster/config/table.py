"""The one table of settings: name, default, meaning and shape of every variable that rmqcluster reads.

`load` fills `Settings` from it; `docs/settings.md` and `.env.example` are checked against it. A secret setting may
also be given as `NAME_FILE`, the path of a file that holds it.
"""

from pathlib import Path
from typing import Any

from rmqcluster.config import parse
from rmqcluster.config.accounts import ACCOUNTS, general
from rmqcluster.config.parse import Parser
from rmqcluster.config.settings import Setting as Setting

_VISIBLE = "up to 255 visible ASCII characters, no spaces"

REDIS_HOST = Setting("REDIS_HOST", "redis", "host name or address of Redis", parse.host)
REDIS_PORT = Setting("REDIS_PORT", "6379", "port of Redis", parse.port)
REDIS_TLS = Setting("REDIS_TLS", "false", "whether that port speaks TLS; RMQCLUSTER_TLS_CA verifies it", parse.boolean)
REDIS_USER = Setting("REDIS_USER", None, "ACL user of Redis, if not the default one", parse.user)
REDIS_PASS = Setting(
    "REDIS_PASS", None, "password of Redis; from a file it is read again at every reconnect", parse.password, True
)
REDIS_URL = Setting(
    "REDIS_URL",
    None,
    "the whole address instead of the parts: redis://, rediss:// (TLS) or redis+sentinel://",
    parse.redis_url,
    True,
)
NODENAME = Setting(
    "RABBITMQ_NODENAME",
    None,
    "node name of this member; by default rabbit@ and this machine's short host name",
    parse.node_name,
    member_only=True,
)
USE_LONGNAME = Setting(
    "RABBITMQ_USE_LONGNAME",
    None,
    "whether node names have the full host name; by default a dot in RABBITMQ_NODENAME decides",
    parse.boolean,
    member_only=True,
)
ERLANG_COOKIE = Setting(
    "RABBITMQ_ERLANG_COOKIE",
    None,
    "required; the secret with which members authenticate to each other, the same on all",
    parse.pattern(r"[\x21-\x7e]{1,255}", _VISIBLE),
    secret=True,
    member_only=True,
)


def _path(name: str, default: str, meaning: str, parser: Parser[Path] = parse.absolute_path) -> Setting[Path]:
    return Setting(name, default, meaning, parser, member_only=True)


SIZE = Setting(
    "RMQCLUSTER_SIZE",
    "3",
    "expected members; a founding needs a majority of them, and surplus nodes do not join",
    parse.whole_number(1, 99),
)
PREFIX = Setting(
    "RMQCLUSTER_PREFIX",
    "rabbitmq",
    "prefix of all keys in Redis; one prefix is one cluster",
    parse.pattern(
        r"[A-Za-z0-9](?:[A-Za-z0-9_.:-]{0,62}[A-Za-z0-9])?",
        "up to 64 of A-Z a-z 0-9 _ . : -, starting and ending with a letter or digit",
    ),
)
HEARTBEAT = Setting(
    "RMQCLUSTER_HEARTBEAT_SECONDS",
    "1",
    "time between two heartbeats, the same on all members",
    parse.seconds(0.1, 3600),
)
TTL = Setting(
    "RMQCLUSTER_TTL_SECONDS",
    "3",
    "life of a heartbeat in Redis, at least 3 heartbeats; the default rises to that",
    parse.seconds(0.3, 86400),
)
REDIS_WAIT = Setting(
    "RMQCLUSTER_REDIS_WAIT_SECONDS",
    "120",
    "how long a blank node waits for Redis before it exits with the reason",
    parse.seconds(0, 86400),
)
MASTER_WAIT = Setting(
    "RMQCLUSTER_MASTER_WAIT_SECONDS",
    "180",
    "how long a blank node waits for a master to join before it exits with the reason",
    parse.seconds(0, 86400),
)
SETTLE = Setting(
    "RMQCLUSTER_SETTLE_SECONDS",
    "10",
    "quiet time before leaders are rebalanced, and before accounts are made while a member is missing",
    parse.seconds(0, 86400),
)
STOP = Setting(
    "RMQCLUSTER_STOP_SECONDS",
    "8",
    "budget of a clean stop, including moving leaders; below the container's stop grace period",
    parse.seconds(0.5, 600),
)
FROZEN = Setting(
    "RMQCLUSTER_FROZEN_SECONDS",
    "60",
    "how long a broker may stay unresponsive after a serving majority has given it up, before it is restarted; "
    "0: never",
    parse.seconds(0, 86400),
)
PEER_TIMEOUT = Setting(
    "RMQCLUSTER_PEER_TIMEOUT_SECONDS",
    "1.5",
    "how long a host may acknowledge nothing before the other brokers drop it and elect new queue leaders; "
    "0: only net_ticktime applies",
    parse.seconds(0.5, 600, or_zero=True),
)
JOIN = Setting(
    "RMQCLUSTER_JOIN",
    "boot",
    "how a blank node joins: boot (the broker's own discovery, given the master) or rabbitmqctl",
    parse.choice("boot", "rabbitmqctl"),
    member_only=True,
)
HTTP_BIND = Setting(
    "RMQCLUSTER_HTTP_BIND",
    "0.0.0.0",  # noqa: S104 - the cluster network must reach it; it is never published
    "address that the supervisor's HTTP listens on",
    parse.ip_address,
)
HTTP_PORT = Setting("RMQCLUSTER_HTTP_PORT", "15680", "port of the supervisor's HTTP", parse.port)
HTTP_LOGIN_PORT = Setting(
    "RMQCLUSTER_HTTP_LOGIN_PORT",
    None,
    "port of the same HTTP for browsers outside of the cluster's network, where each request takes a login: any name, "
    "and the secret RMQCLUSTER_HTTP_TOKEN as the password; closed without that secret",
    parse.port,
)
HTTP_HOSTS = Setting(
    "RMQCLUSTER_HTTP_HOSTS",
    None,
    "further host names, with a dot, by which a proxy or Prometheus reaches the supervisor's HTTP; comma-separated",
    parse.hosts,
)
HTTP_TOKEN = Setting(
    "RMQCLUSTER_HTTP_TOKEN",
    None,
    "with this secret of 16 characters or more, the same on all members, operations can be requested over HTTP",
    parse.pattern(r"[\x21-\x7e]{1,255}", _VISIBLE),
    secret=True,
    member_only=True,
)
SCHEDULER_ADDRESS = Setting(
    "RMQCLUSTER_SCHEDULER_ADDRESS",
    None,
    "host:port of the schedulers' metrics, where the status page reads how many tasks and workers there are",
    parse.address,
)
MANAGEMENT_PORT = Setting("RMQCLUSTER_MANAGEMENT_PORT", "15672", "port of the broker's management API", parse.port)
TLS = Setting(
    "RMQCLUSTER_TLS",
    "off",
    "off; both: TLS ports beside the plain ones; only: no plain ports, and mutual TLS between brokers",
    parse.choice("off", "both", "only"),
)
AMQPS_PORT = Setting("RMQCLUSTER_AMQPS_PORT", "5671", "port of AMQP over TLS", parse.port)
MANAGEMENT_TLS_PORT = Setting(
    "RMQCLUSTER_MANAGEMENT_TLS_PORT", "15671", "port of the broker's management API over TLS", parse.port
)
DEFINITIONS = _path(
    "RMQCLUSTER_DEFINITIONS",
    "/etc/rabbitmq/definitions.json",
    "topology that is provisioned into the committed cluster",
)
HOST_ID = Setting(
    "RMQCLUSTER_HOST_ID",
    None,
    "identity of the machine; in a stack file {{.Node.Hostname}}:{{.Node.ID}}",
    parse.pattern(r"[A-Za-z0-9_.:-]{1,128}", "up to 128 of A-Z a-z 0-9 _ . : -"),
    member_only=True,
)
VHOST = Setting(
    "RMQCLUSTER_VHOST",
    "/fog",
    "the virtual host of the shipped topology and of tasks; for clients, where an address has none",
    parse.vhost,
)
CLIENT_VHOST = VHOST
TASKS = Setting(
    "RMQCLUSTER_TASKS",
    "false",
    "provision the exchanges and queues of tasks even if the definitions file lacks them",
    parse.boolean,
    member_only=True,
)
ADVERTISED_HOST = Setting(
    "RMQCLUSTER_ADVERTISED_HOST",
    None,
    "the host at which stream clients reach this member; by default its own host name",
    parse.host,
    member_only=True,
)
ADVERTISED_STREAM_PORT = Setting(
    "RMQCLUSTER_ADVERTISED_STREAM_PORT",
    None,
    "the port at which they do, if it is not the one that the broker listens on",
    parse.port,
    member_only=True,
)
RABBITMQ_DIR = Setting(
    "RMQCLUSTER_RABBITMQ_DIR",
    None,
    "the RabbitMQ to run: its installation directory, or a conda environment; default: the one on PATH, else Debian's",
    parse.absolute_path,
    member_only=True,
)
LOG = Setting("RMQCLUSTER_LOG", "text", "form of the log: text or json", parse.choice("text", "json"))
NODE_PORT = Setting("RABBITMQ_NODE_PORT", "5672", "AMQP port of the broker", parse.port, member_only=True)
EPMD_PORT = Setting(
    "ERL_EPMD_PORT", "4369", "port of epmd, where Erlang nodes find each other", parse.port, member_only=True
)
MNESIA_BASE = _path(
    "RABBITMQ_MNESIA_BASE",
    "/var/lib/rabbitmq/mnesia",
    "where the broker keeps its data; the directory above it is the broker's home",
)
CONFIG_FILE = _path("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/rabbitmq.conf", "the broker's main configuration file")
CONFIG_FILES = _path(
    "RABBITMQ_CONFIG_FILES",
    "/etc/rabbitmq/conf.d/*.conf",
    "further configuration files of the broker: a directory or a pattern",
    parse.path_pattern,
)
ADVANCED_CONFIG_FILE = _path(
    "RABBITMQ_ADVANCED_CONFIG_FILE",
    "/etc/rabbitmq/advanced.config",
    "Erlang terms for what the broker's other files cannot express",
)
ENABLED_PLUGINS = _path(
    "RABBITMQ_ENABLED_PLUGINS_FILE", "/etc/rabbitmq/enabled_plugins", "list of the broker's plugins"
)

SERVERS = Setting(
    "RMQCLUSTER_SERVERS",
    "dns+amqp://rabbitmq",
    "the brokers, separated by commas, semicolons or line breaks: "
    "amqp://user@host:port/vhost, amqps://…, dns+amqp://name for all its addresses, "
    "or http://supervisor:15680 for the members that it lists",
    str,
    secret=True,
)
CLIENT_USER = Setting("RMQCLUSTER_USER", "guest", "the account, where an address has none", parse.user)
CLIENT_PASSWORD = Setting("RMQCLUSTER_PASSWORD", None, "its password", parse.password, secret=True)
SILENCE = Setting(
    "RMQCLUSTER_SILENCE_SECONDS",
    "2.5",
    "a server that sends nothing for so long is given up; the client pings it every second",
    parse.seconds(1.5, 600),
)
CLIENT_HEARTBEAT = Setting(
    "RMQCLUSTER_AMQP_HEARTBEAT_SECONDS",
    "10",
    "the AMQP heartbeat timeout: a broker drops a client that is silent for two to three times as long",
    parse.whole_number(1, 3600),
)
CLIENT_CONNECT = Setting(
    "RMQCLUSTER_CONNECT_SECONDS",
    "10",
    "how long connecting and logging in may take when no other server is left to try",
    parse.seconds(0.1, 600),
)
TLS_CA = Setting(
    "RMQCLUSTER_TLS_CA",
    None,
    "PEM file of the CAs that verify brokers and Redis; clients default to the system's",
    parse.absolute_path,
)
TLS_CERT = Setting("RMQCLUSTER_TLS_CERT", None, "PEM file of its own certificate or chain", parse.absolute_path)
TLS_KEY = Setting("RMQCLUSTER_TLS_KEY", None, "PEM file of that certificate's key", parse.absolute_path)

BUS_URL = Setting(
    "RMQCLUSTER_BUS_URL",
    None,
    "where instances know each other, written as the brokers are; default: the brokers",
    str,
    secret=True,
)
BUS_EXCHANGE = Setting("RMQCLUSTER_BUS_EXCHANGE", "system.fanout", "the fanout exchange on which they do", str)
BUS_INTERVAL = Setting(
    "RMQCLUSTER_BUS_SECONDS",
    "5",
    "interval of the presence heartbeat; an instance is missed after three",
    parse.seconds(0.2, 600),
)

DATABASE_URL = Setting(
    "RMQCLUSTER_DATABASE_URL",
    None,
    "where the tasks are, instead of the parts: postgresql://user:password@host:port/name",
    str,
    secret=True,
)
POSTGRES_HOST = Setting("POSTGRES_HOST", "postgres", "host name or address of PostgreSQL", parse.host)
POSTGRES_PORT = Setting("POSTGRES_PORT", "5432", "its port", parse.port)
POSTGRES_DB = Setting("POSTGRES_DB", "schedulerdb", "the database", str)
POSTGRES_USER = Setting("POSTGRES_USER", "scheduler", "its user", str)
POSTGRES_PASSWORD = Setting("POSTGRES_PASSWORD", None, "the password of that user", parse.password, secret=True)
POSTGRES_APP_USER = Setting("POSTGRES_APP_USER", "app", "a role that can only submit, read and cancel tasks", str)
POSTGRES_APP_PASSWORD = Setting(
    "POSTGRES_APP_PASSWORD", None, "its password; a scheduler that has it creates the role", parse.password, secret=True
)
RETENTION = Setting(
    "RMQCLUSTER_TASKS_RETENTION_DAYS",
    "30",
    "how long tasks that have ended are kept, with their history",
    parse.whole_number(1, 100_000),
)
METRICS_PORT = Setting(
    "RMQCLUSTER_TASKS_METRICS_PORT",
    None,
    "where a scheduler answers GET /metrics; by default nowhere",
    parse.port,
)
TASKS_DIRECTORY = Setting(
    "RMQCLUSTER_TASKS_DIRECTORY",
    "/etc/rmqcluster/tasks",
    "the executables that a worker may run",
    parse.absolute_path,
)
WORKER_TIER = Setting(
    "RMQCLUSTER_WORKER_TIER",
    "small",
    "whose tasks a worker takes: small, medium (and small), or large (and all)",
    parse.choice("small", "medium", "large"),
)
WORKER_SLOTS = Setting(
    "RMQCLUSTER_WORKER_SLOTS",
    None,
    "how many tasks a worker runs at a time; by default one for each processor",
    parse.whole_number(1, 1000),
)
WORKER_APP = Setting(
    "RMQCLUSTER_WORKER_APP", None, "modules whose functions a worker runs, like `--app`", parse.modules
)
WORKER_SECRETS = Setting(
    "RMQCLUSTER_WORKER_SECRETS", "/run/secrets/tasks", "a directory with one file for each secret", parse.absolute_path
)
WORKER_DRAIN = Setting(
    "RMQCLUSTER_WORKER_DRAIN_SECONDS", "8", "how long a stopping worker lets tasks run", parse.seconds(0, 30 * 86400)
)
SCHEDULER_USER = Setting(
    "RMQCLUSTER_SCHEDULER_USER", "scheduler", "the account whose direct offers a worker takes", str
)

TASK_SETTINGS: tuple[Setting[Any], ...] = (
    *(DATABASE_URL, POSTGRES_HOST, POSTGRES_PORT, POSTGRES_DB, POSTGRES_USER, POSTGRES_PASSWORD),
    *(RETENTION, METRICS_PORT, TASKS_DIRECTORY, WORKER_TIER, WORKER_SLOTS),
    *(WORKER_APP, WORKER_SECRETS, WORKER_DRAIN, SCHEDULER_USER, POSTGRES_APP_USER, POSTGRES_APP_PASSWORD),
)
CLIENT_SETTINGS: tuple[Setting[Any], ...] = (
    *(SERVERS, CLIENT_USER, CLIENT_PASSWORD, CLIENT_VHOST, SILENCE, CLIENT_HEARTBEAT, CLIENT_CONNECT),
    *(TLS_CA, TLS_CERT, TLS_KEY),
    *(BUS_URL, BUS_EXCHANGE, BUS_INTERVAL),
)
SETTINGS: tuple[Setting[Any], ...] = (
    *(REDIS_HOST, REDIS_PORT, REDIS_TLS, REDIS_USER, REDIS_PASS, REDIS_URL),
    *(NODENAME, USE_LONGNAME, ERLANG_COOKIE),
    *(setting for one in ACCOUNTS for setting in one.settings),
    *(SIZE, PREFIX, HEARTBEAT, TTL, REDIS_WAIT, MASTER_WAIT, SETTLE, STOP, FROZEN, PEER_TIMEOUT, JOIN),
    *(HTTP_BIND, HTTP_PORT, HTTP_LOGIN_PORT, HTTP_HOSTS, HTTP_TOKEN, SCHEDULER_ADDRESS),
    *(MANAGEMENT_PORT, DEFINITIONS, VHOST, TASKS, ADVERTISED_HOST, ADVERTISED_STREAM_PORT),
    *(TLS, TLS_CA, TLS_CERT, TLS_KEY, AMQPS_PORT, MANAGEMENT_TLS_PORT),
    *(HOST_ID, RABBITMQ_DIR, LOG),
    *(NODE_PORT, EPMD_PORT, MNESIA_BASE, CONFIG_FILE, CONFIG_FILES, ADVANCED_CONFIG_FILE, ENABLED_PLUGINS),
)
KNOWN_NAMES: frozenset[str] = frozenset(
    name for setting in (*SETTINGS, *CLIENT_SETTINGS, *TASK_SETTINGS) for name in setting.names
)


def is_known(name: str) -> bool:
    """Is there such a setting?"""
    return general(name)[0] in KNOWN_NAMES
