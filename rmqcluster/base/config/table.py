"""The table of all settings. A *row* says how a variable is parsed, whether it is shown, and which services get it.

Each call of `shown`, `masked` or `secret` adds a row to one of the lists below; see `Section` in `settings.py`. Its
arguments are the variable's name, its default and its parser.

The string below a row becomes its description in `docs/settings.md`. `scripts/tables.py` reads it from this file's
source, so it must directly follow the assignment. A test checks `.env.example` against the rows.
"""

from pathlib import Path
from typing import Any

from rmqcluster.base.config import parse, receivers
from rmqcluster.base.config.accounts import ACCOUNTS, general
from rmqcluster.base.config.policy import JoinMode, Policy, Removal
from rmqcluster.base.config.settings import Paths, RedisSettings, Section, Settings, TlsMode, TlsSettings
from rmqcluster.base.config.settings import Setting as Setting

# The groups of services to which `up` can pass a setting, by their role in the stack.
MEMBERS = ("broker",)
SCHEDULERS = ("scheduler",)
WORKERS = ("worker",)
BACKUP_SERVICES = ("backup",)

SETTINGS: list[Setting[Any]] = []  # for members, and for commands that talk to them
CLIENT_SETTINGS: list[Setting[Any]] = []  # for the client library
TASK_SETTINGS: list[Setting[Any]] = []  # for schedulers, workers and the task client
BACKUP_SETTINGS: list[Setting[Any]] = []  # for the backup service, and commands that read its points; never members
COMMAND_SETTINGS: list[Setting[Any]] = []  # for a single command

# A section's `record` is the dataclass that `load` fills with the values of its rows.
_general = Section(SETTINGS, record=Settings)
_node = Section(SETTINGS, record=Settings, member_only=True)
_policy = Section(SETTINGS, record=Policy)
_redis = Section(SETTINGS, record=RedisSettings)
_tls = Section(SETTINGS, record=TlsSettings)
_paths = Section(SETTINGS, record=Paths, member_only=True)
_by_hand = Section(SETTINGS, member_only=True)  # These fill no record by themselves: `load.py` has a function for each.
# The rows of these three are read by the code that uses them.
_client = Section(CLIENT_SETTINGS)
_task = Section(TASK_SETTINGS)
_backup = Section(BACKUP_SETTINGS, services=BACKUP_SERVICES)

_visible = parse.pattern(r"[\x21-\x7e]{1,255}", "up to 255 visible ASCII characters, no spaces")
_web_address = parse.pattern(r"https?://[!-?A-~]{1,255}", "an http:// or https:// URL without @")

REDIS_HOST = _redis.shown("REDIS_HOST", "redis", parse.host)
"""host name or address of Redis"""
REDIS_HOST_FILE = _redis.shown("REDIS_HOST_FILE", None, parse.absolute_path)
"""a file whose host name wins over REDIS_HOST; it is read at every reconnect, so Redis can move without a restart"""
REDIS_PORT = _redis.shown("REDIS_PORT", "6379", parse.port)
"""port of Redis"""
REDIS_TLS = _redis.shown("REDIS_TLS", "false", parse.boolean)
"""whether Redis's port uses TLS; its certificate is verified with RMQCLUSTER_TLS_CA"""
REDIS_USER = _redis.masked("REDIS_USER", None, parse.user)
"""ACL user of Redis, if not the default one"""
REDIS_PASS = _redis.secret("REDIS_PASS", None, parse.password, field="password")
"""password of Redis; if it comes from a file, that is read again at every reconnect"""
REDIS_URL = _redis.secret("REDIS_URL", None, parse.redis_url)
"""address of Redis as one URL, instead of the settings above: redis://, rediss:// (TLS) or redis+sentinel://"""

NODENAME = _by_hand.shown("RABBITMQ_NODENAME", None, parse.node_name)
"""node name of this member; by default rabbit@ and this machine's short host name"""
USE_LONGNAME = _by_hand.shown("RABBITMQ_USE_LONGNAME", None, parse.boolean)
"""whether node names have the full host name; by default a dot in RABBITMQ_NODENAME decides"""
ERLANG_COOKIE = _by_hand.secret("RABBITMQ_ERLANG_COOKIE", None, _visible)
"""required; the secret with which members authenticate to each other, which must be the same on all of them"""

SETTINGS += [setting for account in ACCOUNTS for setting in account.settings]

SIZE = _policy.shown("RMQCLUSTER_SIZE", "3", parse.whole_number(1, 99))
"""number of members that the cluster should have; a founding needs a majority of them, and surplus nodes do not join"""
REPLICAS_MAX = _policy.shown("RMQCLUSTER_REPLICAS_MAX", None, parse.whole_number(3, 7), services=MEMBERS)
"""a quorum queue that declares no size gets a replica on every member, up to this many; 3 if unset, 7 in a new .env"""
PREFIX = _general.shown(
    "RMQCLUSTER_PREFIX",
    "rabbitmq",
    parse.pattern(
        r"[A-Za-z0-9](?:[A-Za-z0-9_.:-]{0,62}[A-Za-z0-9])?",
        "up to 64 of A-Z a-z 0-9 _ . : -, starting and ending with a letter or digit",
    ),
    services=MEMBERS,
)
"""prefix of all keys in Redis; clusters that share a Redis need different prefixes"""
HEARTBEAT = _policy.shown("RMQCLUSTER_HEARTBEAT_SECONDS", "1", parse.seconds(0.1, 3600), services=MEMBERS)
"""time between two heartbeats, the same on all members"""
TTL = _policy.shown("RMQCLUSTER_TTL_SECONDS", "3", parse.seconds(0.3, 86400), services=MEMBERS)
"""how long a heartbeat lasts in Redis; at least three times the time between heartbeats, to which the default rises"""
REDIS_WAIT = _policy.shown("RMQCLUSTER_REDIS_WAIT_SECONDS", "120", parse.seconds(0, 86400), services=MEMBERS)
"""how long a blank node waits for Redis before it exits with the reason"""
MASTER_WAIT = _policy.shown("RMQCLUSTER_MASTER_WAIT_SECONDS", "180", parse.seconds(0, 86400), services=MEMBERS)
"""how long a blank node waits for a master to join before it exits with the reason, and how long its first boot may
make no progress; a founding may take three times as long in all"""
SETTLE = _policy.shown("RMQCLUSTER_SETTLE_SECONDS", "10", parse.seconds(0, 86400), services=MEMBERS)
"""how long the cluster must be stable before queue leaders are rebalanced, and before accounts are created while a
member is missing"""
STOP = _policy.shown("RMQCLUSTER_STOP_SECONDS", "8", parse.seconds(0.5, 600), services=MEMBERS)
"""how long a stop may go on without progress, including moving the queue leaders; keep it below the container's stop
grace period"""
FROZEN = _policy.shown("RMQCLUSTER_FROZEN_SECONDS", "60", parse.seconds(0, 86400), services=MEMBERS)
"""how long a broker may stay unresponsive after a serving majority has given it up, before it is restarted; at least
the grace period, or 0 for never"""
SET_ASIDE = _policy.shown("RMQCLUSTER_SET_ASIDE", "true", parse.boolean, services=MEMBERS)
"""whether a member's broker is stopped while bad links, stalls or a failing disk make it hold up the others"""
ACCEPTED_LINKS = _policy.shown("RMQCLUSTER_ACCEPTED_LINKS", None, parse.node_pairs, services=MEMBERS)
"""links whose packet loss is no fault, each as two node names with a slash between them, separated by commas"""
ACCEPTED_RABBITMQ = _policy.shown("RMQCLUSTER_ACCEPTED_RABBITMQ", None, parse.series, services=MEMBERS)
"""a series of RabbitMQ, such as 4.2, whose [missing protections](versions.md#a-version-that-lacks-protections) cause no
warning"""
PEER_TIMEOUT = _general.shown(
    "RMQCLUSTER_PEER_TIMEOUT_SECONDS", "15", parse.seconds(0.5, 600, or_zero=True), services=MEMBERS
)
"""the grace period: how long a member may be silent before the others drop it, remove its temporary queues and have
the proxy disconnect its clients; 0: only net_ticktime applies"""
REMOVE_TEMPORARY_QUEUES = _general.shown(
    "RMQCLUSTER_REMOVE_TEMPORARY_QUEUES", None, parse.choice(*Removal), services=MEMBERS
)
"""when a lost member's exclusive and transient queues are removed: exited (if not set), unreachable or never"""
TRANSIENT_QUEUES = _general.shown("RMQCLUSTER_TRANSIENT_QUEUES", None, parse.boolean, services=MEMBERS)
"""true permits queues that are neither durable nor exclusive; otherwise RabbitMQ decides, and 4.3 denies them"""
MQTT_QUORUM_SESSIONS = _general.shown("RMQCLUSTER_MQTT_QUORUM_SESSIONS", None, parse.boolean, services=MEMBERS)
"""true replicates new persistent MQTT sessions, if the member starts with RMQCLUSTER_QUORUM_VHOSTS"""
REPLAY_HOURS = _general.shown("RMQCLUSTER_REPLAY_HOURS", None, parse.whole_number(0, 720), services=MEMBERS)
"""how long the [replay log](replay.md) keeps the consumed messages of quorum queues; 0, or not set, erases it"""
FOUND_AS_STANDBY = _general.shown("RMQCLUSTER_FOUND_AS_STANDBY", None, parse.boolean, services=MEMBERS)
"""true founds a cluster as a [standby](standby.md); `standby` sets it, and it changes no existing cluster"""
JOIN = _policy.shown("RMQCLUSTER_JOIN", "boot", parse.choice(*JoinMode), member_only=True, services=MEMBERS)
"""how a blank node joins: boot (the broker's own discovery, given the master) or rabbitmqctl"""
WARNING_PATIENCE = _general.shown("RMQCLUSTER_WARNING_PATIENCE", "1", parse.factor(0.1, 10), services=MEMBERS)
"""multiplies the times after which warnings about applications begin and end; below 1, normal work may raise some"""
LOGIN_CHECK = _node.shown(
    "RMQCLUSTER_LOGIN_CHECK_SECONDS", "60", parse.seconds(1, 86400, or_zero=True), services=MEMBERS
)
"""how often a supervisor logs in to its broker as a client; 0: never, so `up` does not notice a lockout"""
NOTIFY_URL = _node.secret("RMQCLUSTER_NOTIFY_URL", None, receivers.notify_url, services=MEMBERS)
"""the webhook (https://…) or mail server (smtp://…) to notify of a new verdict, and when a warning begins or ends"""
HEARTBEAT_URL = _node.secret("RMQCLUSTER_HEARTBEAT_URL", None, receivers.heartbeat_url, services=MEMBERS)
"""a URL that is called every minute while a majority serves, so that an outside service notices a total outage"""
NOTIFY_CA = _general.shown("RMQCLUSTER_NOTIFY_CA", None, parse.absolute_path)
"""PEM file of CAs that verify the receivers of notifications and heartbeats, beside the system's"""
BACKUP_OVERDUE = _policy.shown("RMQCLUSTER_BACKUP_OVERDUE_HOURS", "26", parse.whole_number(0, 9000), services=MEMBERS)
"""how old the last backup may be before status warns and members send a notification; 0: never"""

HTTP_BIND = _general.shown("RMQCLUSTER_HTTP_BIND", "0.0.0.0", parse.ip_address)  # noqa: S104 - the other members need it
"""address on which the supervisor's HTTP server listens"""
HTTP_PORT = _general.shown("RMQCLUSTER_HTTP_PORT", "15680", parse.port)
"""port of the supervisor's HTTP server"""
HTTP_LOGIN = _general.shown("RMQCLUSTER_HTTP_LOGIN", "false", parse.boolean)
"""whether that port, except for health checks, and RabbitMQ's port for Prometheus ask for a login"""
HTTP_LOGIN_PORT = _general.shown("RMQCLUSTER_HTTP_LOGIN_PORT", None, parse.port)
"""a second port of that HTTP server, for browsers outside of the cluster's network. Each request there needs a login:
any name, and RMQCLUSTER_HTTP_TOKEN as the password. Without that token, the port stays closed"""
HTTP_HOSTS = _general.shown("RMQCLUSTER_HTTP_HOSTS", None, parse.hosts, services=MEMBERS)
"""further host names, with a dot, by which a proxy or Prometheus reaches the supervisor's HTTP server;
comma-separated"""
HTTP_TOKEN = _node.secret("RMQCLUSTER_HTTP_TOKEN", None, _visible, services=MEMBERS)
"""the secret that permits requesting operations over HTTP; at least 16 characters, and the same on all members"""
SCHEDULER_ADDRESS = _general.shown("RMQCLUSTER_SCHEDULER_ADDRESS", None, parse.address, field="scheduler")
"""host:port of the schedulers' metrics, where members and commands read whether tasks can run"""

MANAGEMENT_PORT = _general.shown("RMQCLUSTER_MANAGEMENT_PORT", "15672", parse.port)
"""port of the broker's management API"""
DEFINITIONS = _paths.shown("RMQCLUSTER_DEFINITIONS", "/etc/rabbitmq/definitions.json", parse.absolute_path)
"""the definitions file, whose topology is provisioned once the cluster is founded"""
VHOST = _general.shown("RMQCLUSTER_VHOST", "/fog", parse.vhost, services=MEMBERS + SCHEDULERS + WORKERS)
"""the virtual host of the shipped topology and of tasks; clients use it for an address that names none"""
QUORUM_VHOSTS = _general.shown("RMQCLUSTER_QUORUM_VHOSTS", None, parse.vhosts, services=MEMBERS)
"""virtual hosts whose durable queues become quorum queues, also the existing ones: comma-separated names, or all"""
CONNECTIONS_MAX = _general.shown("RMQCLUSTER_CONNECTIONS_MAX", None, parse.whole_number(0, 1_000_000), services=MEMBERS)
"""connections that each account of the settings may have in the whole cluster, except for the administrator; 0 removes
the limit. If not set, new accounts have none, and existing ones keep theirs"""
TASKS = _node.shown("RMQCLUSTER_TASKS", "false", parse.boolean, services=MEMBERS)
"""provision the exchanges and queues of tasks even if the definitions file lacks them"""
COPY_RESULTS = _general.shown("RMQCLUSTER_COPY_RESULTS", None, parse.boolean, services=MEMBERS)
"""whether the results of tasks are copied to the queues results.*, which then drop their oldest message when full;
with false, they refuse publishers instead. If not set, they are copied"""
ADVERTISED_HOST = _node.shown("RMQCLUSTER_ADVERTISED_HOST", None, parse.host)
"""the host at which stream clients reach this member; by default its own host name"""
ADVERTISED_STREAM_PORT = _node.shown("RMQCLUSTER_ADVERTISED_STREAM_PORT", None, parse.port)
"""the port at which stream clients reach this member, if it is not the one that the broker listens on"""
ADVERTISED_STREAM_TLS_PORT = _node.shown("RMQCLUSTER_ADVERTISED_STREAM_TLS_PORT", None, parse.port)
"""the port at which stream clients reach this member over TLS, if it is not the one that the broker listens on"""

TLS = _tls.shown("RMQCLUSTER_TLS", "off", parse.choice(*TlsMode), field="mode")
"""off; both: TLS ports beside the plain ones; only: no plain ports, and mutual TLS between brokers"""
TLS_CA = _tls.shown("RMQCLUSTER_TLS_CA", None, parse.absolute_path, field="ca")
"""PEM file of the CAs that verify brokers and Redis; clients default to the system's"""
TLS_CERT = _tls.shown("RMQCLUSTER_TLS_CERT", None, parse.absolute_path, field="cert")
"""PEM file of this member's or client's own certificate, or of its chain"""
TLS_KEY = _tls.shown("RMQCLUSTER_TLS_KEY", None, parse.absolute_path, field="key")
"""PEM file of the key of RMQCLUSTER_TLS_CERT"""
TLS_PUBLIC_CERT = _tls.shown("RMQCLUSTER_TLS_PUBLIC_CERT", None, parse.absolute_path, field="public_cert")
"""PEM file of a second certificate with its chain, for clients that ask for one of its names"""
TLS_PUBLIC_KEY = _tls.shown("RMQCLUSTER_TLS_PUBLIC_KEY", None, parse.absolute_path, field="public_key")
"""PEM file of the public certificate's key"""
AMQPS_PORT = _tls.shown("RMQCLUSTER_AMQPS_PORT", "5671", parse.port, field="amqp_port")
"""port of AMQP over TLS"""
MANAGEMENT_TLS_PORT = _tls.shown("RMQCLUSTER_MANAGEMENT_TLS_PORT", "15671", parse.port, field="management_port")
"""port of the broker's management API over TLS"""

HOST_ID = _node.shown(
    "RMQCLUSTER_HOST_ID", None, parse.pattern(r"[A-Za-z0-9_.:-]{1,128}", "up to 128 of A-Z a-z 0-9 _ . : -")
)
"""identity of the machine; in a stack file {{.Node.Hostname}}:{{.Node.ID}}"""
SETUP = _node.shown("RMQCLUSTER_SETUP", None, parse.choice("compose", "stack"), record=None)
"""compose or stack: the kind of file that runs this container without `up`; by default, advice covers both"""
MEMBERS_PER_HOST = _node.shown("RMQCLUSTER_MEMBERS_PER_HOST", "1", parse.whole_number(1, 100))
"""how many members share this machine's memory; each applies its watermark to an equal part"""
CONSOLE_URL = _node.shown("RMQCLUSTER_CONSOLE_URL", None, _web_address)
"""where browsers reach the management UI; the status page then links to it, and not to each member's own ports"""
RABBITMQ_DIR = _node.shown("RMQCLUSTER_RABBITMQ_DIR", None, parse.absolute_path)
"""the RabbitMQ to run: its installation directory, or a conda environment; default: the one on PATH, else Debian's"""
LOG = _general.shown("RMQCLUSTER_LOG", "text", parse.choice("text", "json"), services=(*MEMBERS, *SCHEDULERS, *WORKERS))
"""format of the log: text or json"""

NODE_PORT = _node.shown("RABBITMQ_NODE_PORT", "5672", parse.port, field="amqp_port")
"""AMQP port of the broker"""
EPMD_PORT = _node.shown("ERL_EPMD_PORT", "4369", parse.port)
"""port of epmd, where Erlang nodes find each other"""
MNESIA_BASE = _paths.shown("RABBITMQ_MNESIA_BASE", "/var/lib/rabbitmq/mnesia", parse.absolute_path)
"""where the broker keeps its data"""
BROKER_HOME = _paths.shown("RMQCLUSTER_BROKER_HOME", None, parse.absolute_path, field="home")
"""the broker's home, where its cookie is written; by default the directory above its data"""
CONFIG_FILE = _paths.shown("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/rabbitmq.conf", parse.absolute_path)
"""the broker's main configuration file"""
CONFIG_FILES = _paths.shown("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/conf.d/*.conf", parse.path_pattern)
"""further configuration files of the broker: a directory or a pattern"""
ADVANCED_CONFIG_FILE = _paths.shown(
    "RABBITMQ_ADVANCED_CONFIG_FILE", "/etc/rabbitmq/advanced.config", parse.absolute_path, field="advanced_config"
)
"""the broker's file of Erlang terms, for what its other files cannot express"""
ENABLED_PLUGINS = _paths.shown(
    "RABBITMQ_ENABLED_PLUGINS_FILE", "/etc/rabbitmq/enabled_plugins", parse.absolute_path, field="enabled_plugins"
)
"""the file that lists the broker's plugins"""

SERVERS = _client.secret("RMQCLUSTER_SERVERS", "dns+amqp://rabbitmq", str)
"""the brokers, separated by commas, semicolons or line breaks: amqp://user@host:port/vhost, amqps://…, dns+amqp://name
for all its addresses, or http://supervisor:15680 for the members that it lists"""
CLIENT_USER = _client.masked("RMQCLUSTER_USER", "guest", parse.user)
"""the account to log in with, for an address that names none"""
CLIENT_PASSWORD = _client.secret("RMQCLUSTER_PASSWORD", None, parse.password)
"""the password to log in with, for an address that names none"""

CLIENT_SETTINGS += [VHOST]

SILENCE = _client.shown("RMQCLUSTER_SILENCE_SECONDS", None, parse.seconds(1.5, 600), services=SCHEDULERS + WORKERS)
"""how long a client waits for a silent server; if not set, 2.5 for publishers and 15 for consumers and the bus"""
CLIENT_HEARTBEAT = _client.shown(
    "RMQCLUSTER_AMQP_HEARTBEAT_SECONDS", "10", parse.whole_number(1, 3600), services=SCHEDULERS + WORKERS
)
"""the AMQP heartbeat timeout: a broker drops a client that is silent for two to three times as long"""
CLIENT_CONNECT = _client.shown(
    "RMQCLUSTER_CONNECT_SECONDS", "10", parse.seconds(0.1, 600), services=SCHEDULERS + WORKERS
)
"""how long connecting and logging in may take when no other server is left to try"""

CLIENT_SETTINGS += [TLS_CA, TLS_CERT, TLS_KEY]

BUS_URL = _client.secret("RMQCLUSTER_BUS_URL", None, str)
"""the brokers that carry the bus, in the format of RMQCLUSTER_SERVERS; by default the same brokers"""
BUS_EXCHANGE = _client.shown("RMQCLUSTER_BUS_EXCHANGE", "system.fanout", str)
"""the fanout exchange of the bus"""
BUS_INTERVAL = _client.shown("RMQCLUSTER_BUS_SECONDS", "5", parse.seconds(0.2, 600))
"""how often each instance announces itself on the bus; it counts as gone after three such intervals of silence"""

DATABASE_URL = _task.secret("RMQCLUSTER_DATABASE_URL", None, str)
"""the task database as one URL, instead of the POSTGRES_ settings: postgresql://user:password@host:port/name"""
POSTGRES_HOST = _task.shown("POSTGRES_HOST", "postgres", parse.host)
"""host name or address of PostgreSQL"""
POSTGRES_PORT = _task.shown("POSTGRES_PORT", "5432", parse.port)
"""port of PostgreSQL"""
POSTGRES_DB = _task.shown("POSTGRES_DB", "schedulerdb", str)
"""name of the task database"""
POSTGRES_USER = _task.masked("POSTGRES_USER", "scheduler", str)
"""the user with which to log in to PostgreSQL"""
POSTGRES_PASSWORD = _task.secret("POSTGRES_PASSWORD", None, parse.password)
"""the password of POSTGRES_USER"""

RETENTION = _task.shown("RMQCLUSTER_TASKS_RETENTION_DAYS", "30", parse.whole_number(1, 100_000), services=SCHEDULERS)
"""how long tasks that have ended are kept, with their history"""
METRICS_PORT = _task.shown("RMQCLUSTER_TASKS_METRICS_PORT", None, parse.port)
"""the port on which a scheduler answers GET /metrics; by default none is opened"""
TASKS_DIRECTORY = _task.shown(
    "RMQCLUSTER_TASKS_DIRECTORY", "/etc/rmqcluster/tasks", parse.absolute_path, services=WORKERS
)
"""the directory of the executables that a worker may run"""
WORKER_TIER = _task.shown("RMQCLUSTER_WORKER_TIER", "small", parse.choice("small", "medium", "large"))
"""the worker's tier: small takes only small tasks, medium also takes medium ones, and large takes all"""
WORKER_SLOTS = _task.shown("RMQCLUSTER_WORKER_SLOTS", None, parse.whole_number(1, 1000))
"""how many tasks a worker runs at a time; by default one for each processor"""
WORKER_APP = _task.shown("RMQCLUSTER_WORKER_APP", None, parse.modules, services=WORKERS)
"""modules whose functions a worker runs, like `--app`"""
WORKER_SECRETS = _task.shown("RMQCLUSTER_WORKER_SECRETS", "/run/secrets/tasks", parse.absolute_path)
"""the directory of the secrets that tasks may get, with one file for each"""
WORKER_ENV_FILE = _task.shown("RMQCLUSTER_WORKER_ENV_FILE", None, parse.absolute_path)
"""a file with the application's environment variables, like `--env-file`"""
WORKER_DATABASE = _task.masked("RMQCLUSTER_WORKER_DATABASE", None, parse.database_without_password)
"""the database to which running tasks submit further tasks, with POSTGRES_APP_PASSWORD:
postgresql://user@host:port/name"""
WORKER_DRAIN = _task.shown("RMQCLUSTER_WORKER_DRAIN_SECONDS", "8", parse.seconds(0, 30 * 86400))
"""how long a stopping worker lets tasks run"""
SCHEDULER_USER = _task.masked("RMQCLUSTER_SCHEDULER_USER", "scheduler", str)
"""the scheduler's RabbitMQ account, from which a worker accepts tasks that are offered to it directly"""
POSTGRES_APP_USER = _task.masked("POSTGRES_APP_USER", "app", str)
"""a PostgreSQL role that can only submit, read and cancel tasks"""
POSTGRES_APP_PASSWORD = _task.secret("POSTGRES_APP_PASSWORD", None, parse.password)
"""the password of POSTGRES_APP_USER; a scheduler that has this setting creates the role"""

BACKUP = _backup.shown("BACKUP", None, parse.boolean, services=())
"""whether the backup service runs; 1 in a new .env. If not set, it runs only with BACKUP_TO"""
BACKUP_TO = _backup.shown("BACKUP_TO", None, str)
"""where restore points go: s3://bucket/prefix, sftp://user@host:port/path or a directory; by default a local volume"""
BACKUP_EVERY = _backup.shown("BACKUP_EVERY_SECONDS", "60", parse.seconds(10, 86400))
"""time between two restore points"""
BACKUP_LOCAL_LIMIT = _backup.shown("BACKUP_LOCAL_LIMIT", None, parse.size)
"""the most that points may take on each host's local volume; by default up to a quarter of its disk"""
BACKUP_S3_ENDPOINT = _backup.shown("BACKUP_S3_ENDPOINT", None, _web_address)
"""the S3 server, if it is not Amazon's"""
BACKUP_S3_REGION = _backup.shown("BACKUP_S3_REGION", None, _visible)
"""the bucket's region"""
BACKUP_S3_VIRTUAL_HOST = _backup.shown("BACKUP_S3_VIRTUAL_HOST", "0", parse.boolean)
"""whether the bucket is named in the host (BUCKET.SERVER), as some providers require, instead of in the path"""
BACKUP_S3_CA = _backup.masked("BACKUP_S3_CA", None, str)
"""the certificate of that server's private CA, in PEM on one line"""
BACKUP_S3_KEY_ID = _backup.secret("BACKUP_S3_KEY_ID", None, _visible)
"""the access key's ID"""
BACKUP_S3_SECRET = _backup.secret("BACKUP_S3_SECRET", None, parse.password)
"""the access key's secret"""
BACKUP_SSH_KEY_FILE = _backup.shown("BACKUP_SSH_KEY_FILE", None, Path, services=())
"""the private key for sftp, without a passphrase"""
BACKUP_SSH_HOST_KEY = _backup.shown("BACKUP_SSH_HOST_KEY", None, str)
"""the sftp server's public key, as ssh-keyscan prints it"""

SOURCE_PASSWORD = Section(COMMAND_SETTINGS).secret("RMQCLUSTER_SOURCE_PASSWORD", None, parse.password)
"""for `migrate`: the password of the source's administrator. It is not read from `.env`"""

# All rows by name, and the names of all variables, which include the `_FILE` form of each secret.
ROWS = {
    setting.name: setting
    for setting in (*SETTINGS, *CLIENT_SETTINGS, *TASK_SETTINGS, *BACKUP_SETTINGS, *COMMAND_SETTINGS)
}
KNOWN_NAMES = frozenset(name for setting in ROWS.values() for name in setting.names)


def is_known(name: str) -> bool:
    """Tell whether a variable is one of our settings. A numbered name, such as `MQ_APP2_USER`, counts too."""
    return general(name)[0] in KNOWN_NAMES
