"""Writes the configuration files that a broker boots with.

There are two. One is a copy of the operator's settings, without those that rmqcluster decides itself; these are called
the *kept* settings here. The other is generated for each boot, and depends on the boot's purpose and on RabbitMQ's
version. The broker reads it last, so it wins, except for the mere defaults that `overrides.py` lists.

The operator's own files are never changed. `render` makes the generated text, `write` puts both files into our state
directory, and `variables` points the broker there.
"""

import shutil
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.account import MONITOR_TAGS, MONITOR_USER
from rmqcluster.broker.conf import failure_detector, limits, listeners, overrides, plugins, write_ahead_log
from rmqcluster.broker.conf.decided_keys import sift
from rmqcluster.broker.conf.endpoints import is_tls_alone
from rmqcluster.broker.conf.operator_conf import ENCODING, ConfSetting, advanced_file, find, needs_cleaning, read_text
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.model import JoinMode, Purpose
from rmqcluster.cluster.core.records import Boot

OPERATORS = "10-operator.conf"  # the copy of the operator's settings
GENERATED = "90-rmqcluster.conf"
_PLUGINS = "enabled_plugins"
_ADVANCED = "advanced.config"
# The only virtual host until the founding is committed. Even clients with an LDAP or OAuth login then have none
# to use.
FOUNDING_VHOST = "rmqcluster-founding"
DEFAULT_VHOST = "default_vhost"
_FOUNDING = f"{DEFAULT_VHOST} = {FOUNDING_VHOST}\n"
_PAUSE_MINORITY = "cluster_partition_handling = pause_minority"
_LOG = ("log.console = true", "log.console.level = info", "log.console.use_colors = off", "log.file = false")
# These keys are left out while an existing cluster is being adopted, where they would lock out `guest`, add replicas
# and change the type of new queues.
_NEEDS_CONSENT = ("loopback_users.", "quorum_queue.", overrides.DEFAULT_QUEUE_TYPE)
# How often RabbitMQ tries to add missing replicas. Its default of an hour is long for a queue whose first attempt
# failed.
_RECONCILE_MILLISECONDS = 60_000
# Peer discovery must never give up, or the broker would boot alone. Not all versions understand `unlimited`.
_RETRIES = 1_000_000


def render(boot: Boot, version: str | None, settings: Settings, monitor_password: Secret) -> str:
    """Return the generated settings for this boot, apart from those that depend on the operator's settings.

    If the version is unknown, only keys that all versions know are used. Raises ValueError if the broker is to join
    through peer discovery, but has no other member as its target.
    """
    lines = ["# Generated for one boot; changes are lost.", *_LOG, *_floor(monitor_password)]
    lines += _partition_handling(boot, version, settings)
    lines += _versioned(version, settings) + listeners.closed(settings, version)
    lines += failure_detector.generated(settings, version)
    if boot.adopting:
        lines = [line for line in lines if not line.startswith(_NEEDS_CONSENT)]
    joins_by_discovery = boot.purpose is Purpose.JOIN and settings.policy.join is JoinMode.BOOT
    if boot.purpose is not Purpose.DATA and not (joins_by_discovery and boot.committed):
        lines.append(_FOUNDING.strip())
    if joins_by_discovery:
        if boot.target is None or boot.target == settings.node:
            raise ValueError(f"a joiner needs another member as its target, not {boot.target}")
        lines += _discovery(boot.target)
    return "\n".join(lines) + "\n"


def _management(settings: Settings, kept: tuple[ConfSetting, ...]) -> str:
    """Return the line that sets the plain management port, or "" if that API is offered over TLS only."""
    tls_alone = settings.tls.is_only if settings.tls.is_on else is_tls_alone(kept)
    return "" if tls_alone else f"management.tcp.port = {settings.management_port}\n"


def _advertised(settings: Settings, kept: Iterable[ConfSetting]) -> str:
    """Return the lines that set the host and port that the stream plugin advertises, unless the operator has set
    them.

    Stream clients connect to the address that the broker tells them. By default, that is a name which works only inside
    the cluster's network. There are no lines unless `enabled_plugins` names a stream plugin.
    """
    if not any(name.startswith("rabbitmq_stream") for name in plugins.listed(settings.paths.enabled_plugins)):
        return ""
    values = {"stream.advertised_host": settings.advertised_host}
    values |= {"stream.advertised_tls_host": settings.advertised_host if settings.tls.is_on else None}
    port_key = "stream.advertised_tls_port" if settings.tls.is_only else "stream.advertised_port"
    values |= {port_key: str(settings.advertised_stream_port or "")}
    if settings.tls.is_on and settings.advertised_stream_tls_port:
        values["stream.advertised_tls_port"] = str(settings.advertised_stream_tls_port)
    operator_keys = {setting.key for setting in kept}
    return "".join(f"{key} = {value}\n" for key, value in values.items() if value and key not in operator_keys)


def _floor(monitor_password: Secret) -> list[str]:
    """Return the lines that give a blank broker a single account, which can monitor but neither publish nor consume.

    No client can then work on a blank node. RabbitMQ reads these lines only if its database is empty. Every boot gets
    them all the same, so that a disk that turns out to hold no data does not bring back `guest`. The official image's
    own file would allow `guest` from anywhere.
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
    """Return the lines that make the broker join `target` while it boots, before its client ports open.

    The target, which is a proven member, is the only peer that it is given.
    """
    return [
        "cluster_formation.peer_discovery_backend = classic_config",
        f"cluster_formation.classic_config.nodes.1 = {target}",
        f"cluster_formation.discovery_retry_limit = {_RETRIES}",
        "cluster_formation.discovery_retry_interval = 500",
    ]


def _partition_handling(boot: Boot, version: str | None, settings: Settings) -> list[str]:
    """Return the line for `pause_minority` if the metadata store may be Mnesia and there are three members or more.

    With two members, both sides of a partition would pause. With Khepri the setting only does harm: a broker in a
    minority never pauses, but its channels withhold their confirms. There is no line if the version is unknown.
    """
    numbers = as_numbers(version)
    may_use_mnesia = numbers is not None and numbers < (4, 3) and not boot.has_khepri
    return [_PAUSE_MINORITY] if may_use_mnesia and settings.policy.size >= 3 else []


def _versioned(version: str | None, settings: Settings) -> list[str]:
    """Return the lines that only RabbitMQ 3.13 or later understands, as far as this version does."""
    numbers = as_numbers(version)
    if numbers is None:
        return []
    lines = []
    if numbers >= (4, 1):
        lines.append(f"quorum_queue.initial_cluster_size = {settings.policy.replicas}")
    if numbers >= (4, 0) and "all" in settings.quorum_vhosts:
        # A virtual host that is made by hand takes its default from here.
        lines.append(f"{overrides.DEFAULT_QUEUE_TYPE} = quorum")
    if numbers >= (3, 13) and settings.transient_queues:
        lines.append(f"{overrides.TRANSIENT_QUEUES} = true")
    if numbers >= (3, 13) and settings.mqtt_quorum_sessions and settings.quorum_vhosts:
        # The MQTT plugin ignores a vhost's default queue type. An existing session keeps its queue, whatever its
        # type.
        lines.append(f"{overrides.MQTT_QUEUE_TYPE} = quorum")
    if numbers >= (3, 13):
        # This lets clients go on declaring a converted queue with its old type.
        lines.append(f"{overrides.RELAXED_CHECKS} = true")
        # Our warnings read the channels' counters, which otherwise exist only while the management plugin shows
        # rates.
        lines.append(f"{overrides.STATISTICS} = fine")
        reconciliation = "quorum_queue.continuous_membership_reconciliation"
        # No default target size is set, because it would grow queues that have a single replica on purpose.
        # RabbitMQ grows the queues that have a target of their own, and rmqcluster grows all others.
        lines.append(f"{reconciliation}.enabled = true")
        lines.append(f"{reconciliation}.auto_remove = false")
        lines.append(f"{reconciliation}.interval = {_RECONCILE_MILLISECONDS}")
    return lines


def write(directory: Path, settings: Settings, content: str, version: str | None = None) -> tuple[ConfSetting, ...]:
    """Recreate `directory` with the broker's configuration files, and return the operator's settings that were kept.

    `content` is the result of `render` for this `version`. Only this user can read the directory. `enabled_plugins` and
    `advanced.config` are copied too, if RabbitMQ could not read them in their encoding or with their line endings.

    Raises ConfigurationError for what the operator has to correct, and OSError if a file cannot be written.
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
    content += write_ahead_log.generated(kept, version, limits.memory_share(settings.members_per_host))
    write_file(directory / GENERATED, content.encode())
    return kept


def operators(settings: Settings) -> tuple[ConfSetting, ...]:
    """Return the operator's settings that the broker gets.

    If RMQCLUSTER_VHOST differs from the virtual host in rmqcluster's shipped files, it becomes the `default_vhost`,
    unless the operator has chosen another default. If rabbitmq.conf cannot hold its name, that key is left out.

    Raises ConfigurationError if a file is invalid or has a setting that is refused.
    """
    kept = listeners.applying(settings, sift(settings.paths)[0])
    vhost_setting = find(kept, DEFAULT_VHOST)
    if settings.vhost == SHIPPED_VHOST or (vhost_setting is not None and vhost_setting.value != SHIPPED_VHOST):
        return kept
    other_settings = tuple(setting for setting in kept if setting.key != DEFAULT_VHOST)
    if not is_plain(settings.vhost):
        return other_settings
    new_setting = ConfSetting(Path("RMQCLUSTER_VHOST"), 1, DEFAULT_VHOST, settings.vhost)
    return (*other_settings, replace(vhost_setting or new_setting, text=settings.vhost))


def is_plain(value: str) -> bool:
    """Tell whether every version of RabbitMQ reads this value from rabbitmq.conf exactly as it is written."""
    return value.isascii() and value.isprintable() and value == value.strip() and set(value).isdisjoint("#'$")


def completed(content: str, settings: Settings, kept: tuple[ConfSetting, ...]) -> str:
    """Return `content`, the result of `render`, plus the generated lines that depend on the operator's settings."""
    tls_lines = listeners.encrypted(settings, sift(settings.paths)[0]) if settings.tls.is_on else ()
    content += "".join(f"{line}\n" for line in tls_lines)
    content += failure_detector.tick_time(settings.peer_timeout_seconds, kept)
    return content + _management(settings, kept) + _advertised(settings, kept)


def _written(setting: ConfSetting) -> str:
    """Format a setting for our copy, below a comment that says which file and line it comes from."""
    return f"# {ascii(setting.place)[1:-1]}\n{setting.key} = {setting.text}\n"


def written_at(kept: Sequence[ConfSetting], line: int) -> list[ConfSetting]:
    """Return the setting at this line number of the copy that `write` makes, as a list with at most one item."""
    for setting in kept:
        line -= _written(setting).count("\n")
        if line <= 0:
            return [setting]
    return []


def _read_by_broker(settings: Settings) -> dict[str, Path]:
    """Return the operator's files that the broker reads directly, by the name that a cleaned copy would have."""
    paths = settings.paths
    return {_PLUGINS: paths.enabled_plugins, _ADVANCED: advanced_file(paths) or paths.advanced_config}


def leave_founding_vhost(directory: Path) -> None:
    """Remove the founding's placeholder for the default vhost from the file of a broker that has booted.

    RabbitMQ reads the file again when its application restarts, after a pause or in order to join, and must then get
    the final default. AMQP 1.0 and STOMP clients that name no virtual host use that default.
    """
    _remove_line(directory, _FOUNDING)


def remove_pause_minority(directory: Path) -> bool:
    """Remove `pause_minority` from the generated file, and return whether it was there.

    A running broker would otherwise read it again when its application restarts.
    """
    return _remove_line(directory, f"{_PAUSE_MINORITY}\n")


def _remove_line(directory: Path, line: str) -> bool:
    """Remove a line from the generated file, and return whether it was there."""
    file = directory / GENERATED
    generated = file.read_text()
    if line not in generated:
        return False
    write_file(file, generated.replace(line, "").encode())
    return True


def default_vhost(settings: Settings) -> str:
    """Return the default virtual host that applies after the founding: the configured one, or else RabbitMQ's `/`."""
    setting = find(operators(settings), DEFAULT_VHOST)
    return setting.value.encode(ENCODING).decode("utf-8", "replace") if setting is not None else "/"


def variables(directory: Path, settings: Settings) -> dict[str, str]:
    """Return the environment variables that make the broker read our two files in `directory` as its rabbitmq.conf.

    For `enabled_plugins` and `advanced.config` they name the operator's own files, unless `write` has made a cleaned
    copy.
    """
    copies = {name: directory / name for name in (_PLUGINS, _ADVANCED) if (directory / name).exists()}
    files = _read_by_broker(settings) | copies
    return {
        "RABBITMQ_CONFIG_FILE": str(directory / OPERATORS),
        "RABBITMQ_CONFIG_FILES": str(directory / GENERATED),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(files[_ADVANCED]),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(files[_PLUGINS]),
    }
