"""Where things are on a host. A member's files are in the same places as on a host that was installed by hand."""

from dataclasses import dataclass
from pathlib import PurePosixPath

HOME = PurePosixPath("/etc/rmqcluster")
RABBITMQ = PurePosixPath("/etc/rabbitmq")
UNITS = PurePosixPath("/etc/systemd/system")
RELEASES = PurePosixPath("/opt/rmqcluster-releases")
LOCK = PurePosixPath("/run/rmqcluster-up.lock")
PREVIOUS = HOME / "previous"  # the member's files before its last change
CLUSTER_RECORD = HOME / "cluster.json"
START_RECORD = HOME / "start.json"
REDIS_HOST_FILE = HOME / "redis-host"
REDIS_HOME = HOME / "redis"
REDIS_DATA = PurePosixPath("/var/lib/rmqcluster-redis")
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
