"""Starts and stops one member of the demo, and gives it its files and its environment.

A member's *setup* is what it is started with, including its own copies of the files that the user edits. Its processes
are recognised by the variable `MARKER` in their environment.
"""

import os
import signal
import sys
from dataclasses import replace
from pathlib import Path

import rmqcluster
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.broker.conf import distribution
from rmqcluster.cluster.rules.leaving import STOP_SECONDS_MAX
from rmqcluster.deploy.demo import layout, plugin_ports, proc, rabbitmq, services, setups
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import (
    HOST,
    LOOPBACK_ONLY,
    MARKER,
    DemoState,
    NodeState,
    common_environment,
    tls_environment,
)
from rmqcluster.errors import CommandFailed, ConfigurationError

KILL_SECONDS = 10.0
STOP_SECONDS = STOP_SECONDS_MAX + 30.0  # a supervisor itself kills a broker whose shutdown stands still
ORPHAN_SECONDS = 30.0  # for a broker that has lost its supervisor
# The management UI is for this machine only.
CONFIGURATION = f"management.tcp.ip = {HOST}\n"
DISK_LIMIT_FILE = "conf.d/56-disk-limit.generated"


def _disk_limit(state: DemoState, node: NodeState) -> str:
    """Return a line that keeps a nearly full disk from raising an alarm, or "" if the user has set a limit."""
    try:
        keys = [setting.key for setting in plugin_ports.own_settings(state, node)]
    except ConfigurationError:
        keys = []  # the supervisor refuses such a file, and says why
    return "" if any(key.startswith("disk_free_limit.") for key in keys) else "disk_free_limit.absolute = 50MB\n"


def prepare(state: DemoState, node: NodeState, owner: Owner) -> None:
    """Create the member's directory, and write its generated configuration. Its data and its log are kept."""
    home = layout.make_directory(state.node_directory(node.number), owner)
    for name in ("mnesia", "log", "conf.d"):
        layout.make_directory(home / name, owner)
    layout.write(home / "conf.d" / "50-demo.conf", CONFIGURATION, owner)
    layout.write(home / DISK_LIMIT_FILE, _disk_limit(state, node), owner)
    layout.write(home / plugin_ports.FILE, plugin_ports.configuration(state, node), owner)
    # The broker gets another copy of this file, because rabbitmq-plugins writes to it.
    layout.write(home / setups.PLUGINS, setups.plugins(state.files_directory(node)), owner)
    # These files are empty. They keep the broker from reading the machine's own, which are meant for another
    # broker.
    layout.write(home / setups.WRITTEN_AT_START, "", owner)
    layout.write(home / "advanced.config", "[].\n", owner)
    log = state.log_file(node.number)
    if not log.exists():
        layout.write(log, "", owner, 0o640)


def environment(state: DemoState, node: NodeState) -> dict[str, str]:
    """Return the whole environment of this member's supervisor. Only PATH is derived from the caller's."""
    home = state.node_directory(node.number)
    token_file = state.secret_file("http", node)
    files_directory = state.files_directory(node)
    tls = TlsSettings(node.tls.mode, state.tls_file("ca"), state.tls_file("member"))
    return {
        **(
            {"RMQCLUSTER_HTTP_TOKEN_FILE": str(token_file)} if token_file.exists() else {}
        ),  # an older demo has no token
        "PATH": rabbitmq.of_demo(node.setup or state).first_on_path(os.environ)["PATH"],
        "LANG": "C.UTF-8",
        "HOME": str(home),
        "PYTHONPATH": str(Path(rmqcluster.__file__).parent.parent),
        MARKER: state.marker(f"node{node.number}").split("=", 1)[1],
        "ERL_EPMD_PORT": str(state.epmd.port),
        "ERL_EPMD_ADDRESS": HOST,
        "RABBITMQ_NODENAME": node.name,
        "RABBITMQ_NODE_IP_ADDRESS": HOST,
        "RABBITMQ_NODE_PORT": str(node.amqp_port),
        "RABBITMQ_DIST_PORT": str(node.dist_port),
        "RABBITMQ_MNESIA_BASE": str(home / "mnesia"),
        "RABBITMQ_LOG_BASE": str(home / "log"),
        "RABBITMQ_CONFIG_FILE": str(files_directory / "rabbitmq.conf"),
        "RABBITMQ_CONFIG_FILES": str(home / "conf.d"),
        "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "advanced.config"),
        "RABBITMQ_CONF_ENV_FILE": str(home / "rabbitmq-env.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": LOOPBACK_ONLY,
        # Do not bind Erlang's schedulers to cores, or every broker would do most of its work on the first one.
        "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
        distribution.TOOL_ARGUMENTS: distribution.tool_arguments(tls, LOOPBACK_ONLY),
        "RMQCLUSTER_MANAGEMENT_PORT": str(node.management_port),
        "RMQCLUSTER_HTTP_BIND": HOST,
        "RMQCLUSTER_HTTP_PORT": str(node.http_port),
        "RMQCLUSTER_HOST_ID": f"demo-host{node.number}",
        **common_environment(state, node),
        **tls_environment(state, node, node.tls.mode),
        **({"RMQCLUSTER_SIZE": str(node.setup.size)} if node.setup else {}),
        **({"RMQCLUSTER_DEFINITIONS": str(files_directory / "definitions.json")} if node.setup else {}),
    }


def start(state: DemoState, number: int, owner: Owner, extra: dict[str, str] | None = None) -> DemoState:
    """Start a member's supervisor, and return the record with its process, without saving that.

    `extra` has further environment variables. The supervisor starts as the current user, and gives up root itself.
    """
    node = plugin_ports.assigned(state, state.node(number))
    prepare(state, node, owner)
    process = services.spawn(
        [sys.executable, "-m", "rmqcluster", "entrypoint"],
        environment(state, node) | (extra or {}),
        state.log_file(number),
        state.node_directory(number),
        None,
    )
    return state.with_node(replace(node, supervisor=process, release=rmqcluster.__version__))


def processes(state: DemoState, number: int) -> list[ProcessId]:
    """Return the member's running processes: its supervisor, its broker and their helpers."""
    node = state.node(number)
    running = proc.marked(state.marker(f"node{number}"))
    if node.supervisor is not None and node.is_up and node.supervisor not in running:
        # Only root can read the supervisor's environment, so other users do not find its marker.
        running.insert(0, node.supervisor)
    return running


def stop(state: DemoState, number: int) -> None:
    """Stop a member cleanly, or by force if that takes too long. Raises CommandFailed if a process survives."""
    supervisor = state.node(number).supervisor
    proc.end([supervisor] if supervisor else [], STOP_SECONDS)
    # What may remain is a broker whose supervisor was killed, or a supervisor whose start was never recorded.
    if survivors := proc.end(processes(state, number), ORPHAN_SECONDS):
        pids = ", ".join(str(process.pid) for process in survivors)
        raise CommandFailed(f"{state.node(number).name}: still there after SIGKILL: pids {pids}")


def kill(state: DemoState, number: int) -> list[ProcessId]:
    """Kill all of a member's processes with SIGKILL, and return those that survive.

    They are all suspended first, because the supervisor's death would otherwise shut its broker down cleanly.
    """
    proc.send(processes(state, number), signal.SIGSTOP)
    supervisor = state.node(number).supervisor
    if supervisor is not None:
        proc.send([supervisor], signal.SIGKILL)
        proc.wait_gone([supervisor], KILL_SECONDS)
    return proc.end(processes(state, number), term_seconds=0, kill_seconds=KILL_SECONDS)
