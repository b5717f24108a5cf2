"""The broker's configuration: the operator's, without what rmqcluster decides, and the generated part.

The generated part depends on this boot and on RabbitMQ's version. It is read last, so it wins, except
where `overrides` says otherwise. The operator's own files are never changed: `write` copies what applies into our
state directory, and `variables` point the broker there.
"""

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.account import MONITOR_TAGS, MONITOR_USER
from rmqcluster.broker.conf import failure_detector, limits, listeners, overrides, plugins, tick_time
from rmqcluster.broker.conf.decided_keys import sift
from rmqcluster.broker.conf.endpoints import is_tls_alone
from rmqcluster.broker.conf.operator_conf import ENCODING, ConfSetting, advanced_file, find, needs_cleaning, read_text
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.model import JoinMode, Purpose
from rmqcluster.cluster.core.records import Boot

OPERATORS, GENERATED = "10-operator.conf", "90-rmqcluster.conf"
_PLUGINS, _ADVANCED = "enabled_plugins", "advanced.config"
FOUNDING_VHOST = "rmqcluster-founding"  # the only one before the commit: clients with an external login find no other
DEFAULT_VHOST = "default_vhost"
_FOUNDING = f"{DEFAULT_VHOST} = {FOUNDING_VHOST}\n"
_PAUSE_MINORITY = "cluster_partition_handling = pause_minority"
_LOG = ("log.console = true", "log.console.level = info", "log.console.use_colors = off", "log.file = false")
_NEEDS_CONSENT = ("loopback_users.", "quorum_queue.")  # in an existing cluster they lock `guest` out, and add replicas
_MAX_REPLICAS = 3
_RECONCILE_MILLISECONDS = 60_000  # RabbitMQ's default of an hour is long for a queue whose first attempt failed
_RETRIES = 1_000_000  # `unlimited` is not understood by all versions; running out means booting alone


def render(boot: Boot, version: str | None, settings: Settings, monitor_password: Secret) -> str:
    """Content of the generated file for this boot. An unknown version gets only keys that all versions know."""
    lines = ["# Generated for one boot; changes are lost.", *_LOG, *_floor(monitor_password)]
    lines += _partition_handling(boot, version, settings)
    lines += _versioned(version, settings) + listeners.closed(settings, version)
    lines += failure_detector.generated(settings, version)
    if boot.adopting:
        lines = [line for line in lines if not line.startswith(_NEEDS_CONSENT)]
    by_discovery = boot.purpose is Purpose.JOIN and settings.policy.join is JoinMode.BOOT
    if boot.purpose is not Purpose.DATA and not (by_discovery and boot.committed):
        lines.append(_FOUNDING.strip())
    if by_discovery:
        if boot.target is None or boot.target == settings.node:
            raise ValueError(f"a joiner needs another member as its target, not {boot.target}")
        lines += _discovery(boot.target)
    return "\n".join(lines) + "\n"


def _management(settings: Settings, kept: tuple[ConfSetting, ...]) -> str:
    """Where we query the broker, unless its API is offered over TLS only."""
    tls_alone = settings.tls.is_only if settings.tls.is_on else is_tls_alone(kept)
    return "" if tls_alone else f"management.tcp.port = {settings.management_port}\n"


def _advertised(settings: Settings, kept: Iterable[ConfSetting]) -> str:
    """Stream clients connect to the address that the broker tells them: by default a name in the cluster's network."""
    if not any(name.startswith("rabbitmq_stream") for name in plugins.listed(settings.paths.enabled_plugins)):
        return ""
    wanted = {"stream.advertised_host": settings.advertised_host}
    wanted |= {"stream.advertised_tls_host": settings.advertised_host if settings.tls.is_on else None}
    port = "stream.advertised_tls_port" if settings.tls.is_only else "stream.advertised_port"
    wanted |= {port: str(settings.advertised_stream_port or "")}
    if settings.tls.is_on and settings.advertised_stream_tls_port:
        wanted["stream.advertised_tls_port"] = str(settings.advertised_stream_tls_port)
    given = {one.key for one in kept}
    return "".join(f"{key} = {value}\n" for key, value in wanted.items() if value and key not in given)


def _floor(monitor_password: Secret) -> list[str]:
    """A blank node has one account, which may read but neither publish nor consume: no client can work.

    RabbitMQ reads these only if its database is empty, so every boot gets them: data that turns out to be
    none must not bring back `guest`. The official image's own file would allow `guest` from anywhere.
    """
    return [
        "loopback_users.guest = true",
        f"default_user = {MONITOR_USER}",
        f"default_pass = {monitor_password.value}",
        *(f"default_user_tags.{tag} = true" for tag in MONITOR_TAGS),
        "default_permissions.configure = ^$",
        "default_permissions.write = ^$",
        "default_permissions.read = ^$",
    ]


def _discovery(target: str) -> list[str]:
    """Join while booting, before the client ports open; only ever through a proven member."""
    return [
        "cluster_formation.peer_discovery_backend = classic_config",
        f"cluster_formation.classic_config.nodes.1 = {target}",
        f"cluster_formation.discovery_retry_limit = {_RETRIES}",
        "cluster_formation.discovery_retry_interval = 500",
    ]


def _partition_handling(boot: Boot, version: str | None, settings: Settings) -> list[str]:
    """Pause a minority wherever the store may be Mnesia, except in a pair, where both halves would pause.

    With Khepri a broker never pauses, but its channels still withhold their confirms in a minority.
    """
    numbers = as_numbers(version)
    may_use_mnesia = numbers is not None and numbers < (4, 3) and not boot.has_khepri
    return [_PAUSE_MINORITY] if may_use_mnesia and settings.policy.size >= 3 else []


def _versioned(version: str | None, settings: Settings) -> list[str]:
    numbers = as_numbers(version)
    if numbers is None:
        return []
    replicas = min(_MAX_REPLICAS, settings.policy.size)
    lines = []
    if numbers >= (4, 1):
        lines.append(f"quorum_queue.initial_cluster_size = {replicas}")
    if numbers >= (3, 13) and settings.transient_queues:
        lines.append(f"{overrides.TRANSIENT_QUEUES} = true")
    if numbers >= (3, 13) and settings.mqtt_quorum_sessions and settings.quorum_vhosts:
        # The plugin ignores a vhost's default type. It goes on using a session's queue, whatever type that has.
        lines.append(f"{overrides.MQTT_QUEUE_TYPE} = quorum")
    if numbers >= (3, 13):
        lines.append(f"{overrides.RELAXED_CHECKS} = true")  # clients may declare a converted queue as they always did
        # Warnings read the counters of channels, which otherwise exist only while the management plugin shows rates.
        lines.append(f"{overrides.STATISTICS} = fine")
        reconciliation = "quorum_queue.continuous_membership_reconciliation"
        # No target for all: it would grow queues that have a single replica on purpose. Queues with a target of
        # their own are grown by RabbitMQ, all others by rmqcluster.
        lines.append(f"{reconciliation}.enabled = true")
        lines.append(f"{reconciliation}.auto_remove = false")
        lines.append(f"{reconciliation}.interval = {_RECONCILE_MILLISECONDS}")
    return lines


def write(directory: Path, settings: Settings, content: str) -> tuple[ConfSetting, ...]:
    """Fill `directory` with the operator's settings, which are returned, and the generated ones; private to this user.

    Raises ConfigurationError for what the operator has to correct, OSError when it cannot be written.
    """
    kept = operators(settings)
    if directory.exists():
        shutil.rmtree(directory)
    directory.mkdir(mode=0o700, parents=True)
    write_file(directory / OPERATORS, "".join(map(_written, kept)).encode(ENCODING))
    for name, file in _read_by_broker(settings).items():
        if needs_cleaning(file):
            write_file(directory / name, read_text(file).encode(ENCODING))
    content = overrides.applied(kept, completed(content, settings, kept))
    limit_lines = limits.generated(kept, settings.paths.mnesia_base, settings.members_per_host)
    content += "".join(f"{line}\n" for line in limit_lines)
    write_file(directory / GENERATED, content.encode())
    return kept


def operators(settings: Settings) -> tuple[ConfSetting, ...]:
    """The operator's settings that the broker gets; the default vhost follows RMQCLUSTER_VHOST unless it is their own.

    Raises ConfigurationError.
    """
    kept = listeners.applying(settings, sift(settings.paths)[0])
    given = find(kept, DEFAULT_VHOST)
    if settings.vhost == SHIPPED_VHOST or (given is not None and given.value != SHIPPED_VHOST):
        return kept
    others = tuple(one for one in kept if one.key != DEFAULT_VHOST)
    if not is_plain(settings.vhost):
        return others
    ours = ConfSetting(Path("RMQCLUSTER_VHOST"), 1, DEFAULT_VHOST, settings.vhost)
    return (*others, replace(given or ours, text=settings.vhost))


def is_plain(value: str) -> bool:
    """Do all versions read it from rabbitmq.conf as it is written?"""
    return value.isascii() and value.isprintable() and value == value.strip() and set(value).isdisjoint("#'$")


def completed(content: str, settings: Settings, kept: tuple[ConfSetting, ...]) -> str:
    """What `render` made, plus the generated lines that depend on the operator's."""
    encrypted = listeners.encrypted(settings, sift(settings.paths)[0]) if settings.tls.is_on else ()
    content += "".join(f"{line}\n" for line in encrypted)
    content += tick_time.generated(settings.peer_timeout_seconds, kept)
    return content + _management(settings, kept) + _advertised(settings, kept)


def _written(one: ConfSetting) -> str:
    return f"# {ascii(one.place)[1:-1]}\n{one.key} = {one.text}\n"


def written_at(kept: Sequence[ConfSetting], line: int) -> list[ConfSetting]:
    """The setting in this line of the copy that `write` makes, if any."""
    for one in kept:
        line -= _written(one).count("\n")
        if line <= 0:
            return [one]
    return []


def _read_by_broker(settings: Settings) -> dict[str, Path]:
    """The operator's files that the broker reads itself, by the names of their copies."""
    paths = settings.paths
    return {_PLUGINS: paths.enabled_plugins, _ADVANCED: advanced_file(paths) or paths.advanced_config}


def leave_founding_vhost(directory: Path) -> None:
    """For a running broker: set the final default vhost for when its application restarts, after a pause or to join.

    AMQP 1.0 and STOMP clients that name no virtual host go there.
    """
    _remove_line(directory, _FOUNDING)


def remove_pause_minority(directory: Path) -> bool:
    """Keep a running broker from reading `pause_minority` again when its application restarts. Returns if it had it."""
    return _remove_line(directory, f"{_PAUSE_MINORITY}\n")


def _remove_line(directory: Path, line: str) -> bool:
    file = directory / GENERATED
    generated = file.read_text()
    if line not in generated:
        return False
    write_file(file, generated.replace(line, "").encode())
    return True


def default_vhost(settings: Settings) -> str:
    """The final default vhost: the operator's, or RabbitMQ's own."""
    given = find(operators(settings), DEFAULT_VHOST)
    return given.value.encode(ENCODING).decode("utf-8", "replace") if given is not None else "/"


def variables(directory: Path, settings: Settings) -> dict[str, str]:
    """Variables that make the broker read this configuration and no other."""
    copies = {name: directory / name for name in (_PLUGINS, _ADVANCED) if (directory / name).exists()}
    files = _read_by_broker(settings) | copies
    return {
        "RABBITMQ_CONFIG_FILE": str(directory / OPERATORS),
        "RABBITMQ_CONFIG_FILES": str(directory / GENERATED),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(files[_ADVANCED]),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(files[_PLUGINS]),
    }
