"""Where things are on a host. A member's files are in the same places as on a host that was installed by hand."""

from dataclasses import dataclass
from pathlib import PurePosixPath

from rmqcluster.base import hosting

HOME = PurePosixPath("/etc/rmqcluster")
RABBITMQ = PurePosixPath("/etc/rabbitmq")
UNITS = PurePosixPath("/etc/systemd/system")
RELEASES = PurePosixPath(hosting.RELEASES)
LOCK = PurePosixPath("/run/rmqcluster-up.lock")
PREVIOUS = HOME / "previous"  # the member's files before its last change
CLUSTER_RECORD = HOME / "cluster.json"
START_RECORD = HOME / "start.json"
REDIS_HOST_FILE = HOME / "redis-host"
REDIS_HOME = HOME / "redis"
REDIS_DATA = PurePosixPath("/var/lib/rmqcluster-redis")
BACKUP_HOME = HOME / "backup"
SEALED_DIRECTORY = BACKUP_HOME / "directory.age"
SEALED_FINGERPRINT = BACKUP_HOME / "directory.fingerprint"
LOCAL_POINTS = PurePosixPath("/var/lib/rmqcluster/points")  # has a repository for each key
ARRIVING_POINTS = LOCAL_POINTS.with_name("arriving-points")  # from the former host of a member that moves
HOSTS_FILE = PurePosixPath("/etc/hosts")
NSSWITCH = PurePosixPath("/etc/nsswitch.conf")
BROKER_HOME = PurePosixPath("/var/lib/rabbitmq")
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ENVIRONMENT = {"PATH": SYSTEM_PATH, "LANG": "C.UTF-8", "HOME": "/root"}  # of the agent and of commands

ENV = ".env"
CONF = "rabbitmq.conf"
ADVANCED = "advanced.config"
PLUGINS = "enabled_plugins"
DEFINITIONS = "definitions.json"
CA = "ca.pem"
CERTIFICATE = "member.pem"
PUBLIC_CERTIFICATE = "public.pem"
UNIT = "rmqcluster.service"
LAUNCHER = "rmqcluster"
NEEDRESTART = "needrestart.conf"
REDIS_CONF = "redis.conf"
REDIS_CERTIFICATE = "redis.pem"
REDIS_REPAIR = "repair.sh"
REDIS_ACCESS = "access"  # lists the passwords' hashes, the ports and the certificate that Redis was started with
REDIS_UNIT = "rmqcluster-redis.service"
BACKUP_ENV = "settings.env"
BACKUP_KEY = "points.key"
BACKUP_SSH_KEY = "sftp.key"
BACKUP_CERTIFICATES = "certificates.json"  # the hashes of those that the service was started with
BACKUP_LAUNCHER = "launcher"
BACKUP_UNIT = "rmqcluster-backup.service"
BACKUP_USER = "rmqcluster-backup"
BACKUP_USER_ID = 60772  # used where it is free, so that all hosts can write to a directory that they share
UNITS_TO_STOP = (BACKUP_UNIT, UNIT, REDIS_UNIT)  # each before those that it uses
ALIASES = "aliases"
ALIAS_SCRIPT = "aliases.py"
ALIAS_UNIT = "rmqcluster-aliases.service"
ALIAS_WATCH = "rmqcluster-aliases.path"
PACKAGE_UNIT = "rabbitmq-server.service"
NEEDRESTART_LINE = "$nrconf{override_rc}{qr(^rmqcluster)} = 0;"  # or it would restart all members at once

# The files that the operator edits beside `.env`, each with the variable that tells a member where it is.
OPERATOR_FILES = {
    CONF: "RABBITMQ_CONFIG_FILE",
    ADVANCED: "RABBITMQ_ADVANCED_CONFIG_FILE",
    PLUGINS: "RABBITMQ_ENABLED_PLUGINS_FILE",
    DEFINITIONS: "RMQCLUSTER_DEFINITIONS",
}


@dataclass(frozen=True, slots=True)
class ManagedFile:
    """A file that `up` writes. It belongs to root, and to the group of the service's user."""

    path: PurePosixPath
    mode: int = 0o640


MEMBER_FILES = {
    **{name: ManagedFile(RABBITMQ / name) for name in OPERATOR_FILES},
    CA: ManagedFile(HOME / "issued" / CA, 0o644),
    CERTIFICATE: ManagedFile(HOME / "issued" / CERTIFICATE),
    PUBLIC_CERTIFICATE: ManagedFile(HOME / "issued" / PUBLIC_CERTIFICATE),
    ENV: ManagedFile(HOME / ENV, 0o600),
    LAUNCHER: ManagedFile(PurePosixPath("/usr/local/bin") / LAUNCHER, 0o755),
    NEEDRESTART: ManagedFile(PurePosixPath("/etc/needrestart/conf.d/rmqcluster.conf"), 0o644),
    UNIT: ManagedFile(UNITS / UNIT, 0o644),
}
REDIS_FILES = {
    **{name: ManagedFile(REDIS_HOME / name) for name in (REDIS_CONF, REDIS_CERTIFICATE, REDIS_ACCESS, REDIS_REPAIR)},
    REDIS_UNIT: ManagedFile(UNITS / REDIS_UNIT, 0o644),
}
BACKUP_FILES = {
    **{name: ManagedFile(BACKUP_HOME / name, 0o600) for name in (BACKUP_ENV, BACKUP_KEY, BACKUP_SSH_KEY)},
    BACKUP_CERTIFICATES: ManagedFile(BACKUP_HOME / BACKUP_CERTIFICATES, 0o600),
    BACKUP_LAUNCHER: ManagedFile(BACKUP_HOME / BACKUP_LAUNCHER, 0o755),
    BACKUP_UNIT: ManagedFile(UNITS / BACKUP_UNIT, 0o644),
}
ALIAS_FILES = {
    **{name: ManagedFile(HOME / name, 0o644) for name in (ALIASES, ALIAS_SCRIPT)},
    **{name: ManagedFile(UNITS / name, 0o644) for name in (ALIAS_UNIT, ALIAS_WATCH)},
}
