"""Runs a single broker for a rehearsal, which no client can reach, and which leaves nothing behind.

It has ports, a cookie and an epmd of its own, all on loopback, and no plugin that connects to anything.
"""

import os
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from rmqcluster.access.session import Session
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.http import LOOPBACK, ManagementClient
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import Scripts
from rmqcluster.deploy.demo.state import LOOPBACK_ONLY
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused

BOOT_SECONDS = 300.0
MEMORY_ALARM_BYTES = 2**30
# A member may share the disk, so this is well above a member's own alarm, whose default is 2 GiB.
DISK_ALARM_BYTES = 5 * 2**30
_NODE = "rehearsal@localhost"
_USER = "rmqcluster-rehearsal"
_CONF = """\
listeners.tcp = none
management.tcp.ip = {address}
management.tcp.port = {port}
default_user = {user}
default_pass = {password}
vm_memory_high_watermark.absolute = {memory}
disk_free_limit.absolute = {disk}
max_message_size = 536870912
raft.wal_max_size_bytes = 67108864
log.console = true
log.console.level = warning
log.file = false
"""
# The shell outlives this process however that ends, and cleans up when its input closes.
_KEEPER = """\
epmd & epmd=$!
nice rabbitmq-server >"$HOME/log" 2>&1 & broker=$!
read -r _
kill -KILL $broker $epmd
wait
rm -rf "$HOME"
"""


@dataclass(frozen=True)
class _OwnSession(Session):
    """A session that takes nothing from this machine's settings, so that no request can reach a real cluster."""

    own_settings: Settings | None = None

    @cached_property
    def settings(self) -> Settings:
        assert self.own_settings is not None
        return self.own_settings

    @cached_property
    def brokers(self) -> dict[str, str]:
        return {_NODE: f"{LOOPBACK}:{self.settings.management_port}"}


@contextmanager
def throw_away_broker(scripts: Scripts, needed_bytes: int) -> Iterator[Session]:
    """Boot an empty broker, and yield a session with it. Raises OperationRefused if its disk lacks `needed_bytes`."""
    parent = os.environ.get("TMPDIR") or "/var/tmp"  # noqa: S108 - /tmp is often in memory
    if (free_bytes := shutil.disk_usage(parent).free) < needed_bytes + DISK_ALARM_BYTES:
        raise OperationRefused(
            f"the rehearsal needs {size_in_words(needed_bytes)} in {parent}, and leaves "
            f"{size_in_words(DISK_ALARM_BYTES)} free, but that disk has {size_in_words(free_bytes)}. "
            "Make room, or choose queues with --queue"
        )
    with tempfile.TemporaryDirectory(prefix="rmqcluster-rehearsal-", dir=parent) as name:
        home = Path(name)
        password = Secret(secrets.token_hex())
        settings, environment = _prepared(home, scripts, password)
        # Leaving this block closes the keeper's input, and waits for it.
        with subprocess.Popen(
            ["/bin/sh", "-c", _KEEPER],
            env=environment,
            cwd=home,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        ):
            _await_boot(ManagementClient(f"{LOOPBACK}:{settings.management_port}", _USER, password), home / "log")
            yield _OwnSession(own_settings=settings)


def _prepared(home: Path, scripts: Scripts, password: Secret) -> tuple[Settings, Mapping[str, str]]:
    """Write the broker's files. Return the settings of its clients, and its own environment."""
    epmd_port, distribution_port, management_port = free_ports(3)
    variables = {
        "RABBITMQ_NODENAME": _NODE,
        "RABBITMQ_ERLANG_COOKIE": secrets.token_hex(),
        "RABBITMQ_CTL_ERL_ARGS": LOOPBACK_ONLY,
        "RABBITMQ_MNESIA_BASE": str(home / "data"),
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
        "ERL_EPMD_PORT": str(epmd_port),
        "RMQCLUSTER_MANAGEMENT_PORT": str(management_port),
        "RMQCLUSTER_RABBITMQ_DIR": str(scripts.directory),
        "MQ_ADMIN_USER": _USER,
        "MQ_ADMIN_PASS": password.value,
        "HOME": str(home),
    }
    settings = load(variables, None, role="client")
    write_cookie(home, Secret(variables["RABBITMQ_ERLANG_COOKIE"]))
    limits = {"memory": MEMORY_ALARM_BYTES, "disk": DISK_ALARM_BYTES}
    conf = _CONF.format(address=LOOPBACK, port=management_port, user=_USER, password=password.value, **limits)
    (home / "rabbitmq.conf").write_text(conf)
    exchange_plugins = {path.name.partition("-")[0] for path in scripts.directory.parent.glob("plugins/*_exchange-*")}
    plugins = ["rabbitmq_management", *sorted(exchange_plugins - {"rabbitmq_event_exchange"})]
    (home / "enabled_plugins").write_text(f"[{', '.join(plugins)}].\n")
    return settings, tool_environment(settings, scripts.first_on_path(os.environ)) | {
        **{name: variables[name] for name in ("RABBITMQ_CONFIG_FILE", "RABBITMQ_ENABLED_PLUGINS_FILE", "HOME")},
        # These keep the files of a member on this host from being read.
        **{
            f"RABBITMQ_{name}": str(home / "none") for name in ("CONFIG_FILES", "CONF_ENV_FILE", "ADVANCED_CONFIG_FILE")
        },
        "RABBITMQ_LOG_BASE": str(home),
        "RABBITMQ_DIST_PORT": str(distribution_port),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"{LOOPBACK_ONLY} -start_epmd false",
        "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
        "ERL_EPMD_ADDRESS": LOOPBACK,
        "RUNNING_UNDER_SYSTEMD": "true",  # The start script then execs the VM, which the keeper can kill.
    }


def _await_boot(client: ManagementClient, log: Path) -> None:
    """Wait until the broker lists itself. Its management API answers other requests sooner."""
    try:
        Retry(BOOT_SECONDS, 0.2, (BrokerUnavailable,)).call(lambda: client.get("/api/nodes?disable_stats=true"))
    except BrokerUnavailable as error:
        last_words = printable(" ".join(log.read_text(errors="replace").split())[-600:], 600)
        raise CommandFailed(f"the rehearsal's broker has not started: {last_words or error}") from error
