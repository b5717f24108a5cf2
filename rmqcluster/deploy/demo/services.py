"""Starts the demo's own Redis and epmd, on loopback and separate from any others on the machine.

The demo's other modules also use `spawn` and `await_port` to start their processes.
"""

import os
import shutil
import socket
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.process.launch import Program, launch
from rmqcluster.base.process.procfs import ProcessId, identify
from rmqcluster.base.retry import Retry
from rmqcluster.deploy.demo import layout, proc, rabbitmq
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import HOST, MARKER, DemoState
from rmqcluster.errors import NotRunning

ANSWER_SECONDS = 20.0
REDIS = "redis-server"
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def find_program(name: str, package: str, path: str | None = None) -> str:
    """Return the path of a program, from `path` or PATH, or else from the system's directories.

    Raises NotRunning if it is missing, with the advice to install the Debian `package`.
    """
    program = shutil.which(name, path=path) or shutil.which(name, path=SYSTEM_PATH)
    if program is None:
        raise NotRunning(f"{name} is not installed. Type as root: apt-get install {package}")
    return program


def spawn(argv: Sequence[str], env: Mapping[str, str], log: Path, cwd: Path, owner: Owner | None) -> ProcessId:
    """Start a process in its own session, so that it outlives this one, and append its output to `log`.

    It runs as `owner`, or as the current user if that is None. Raises NotRunning if it exits at once.
    """
    program = Program(argv, env, cwd, owner.name if owner is not None else None, tied=False)
    with log.open("ab") as output:
        pid = launch(program, subprocess.DEVNULL, output.fileno(), output.fileno())
    process = identify(pid)
    if process is None:
        proc.wait_gone([ProcessId(pid, 0)], ANSWER_SECONDS)
        raise NotRunning(f"{argv[0]} exited at once; its output: {_last_output(log)}")
    return process


def write_redis_configuration(state: DemoState, password: str, owner: Owner) -> None:
    directory = layout.make_directory(state.directory / "redis", owner, 0o700)
    listeners = redis_listeners(state)
    if state.redis_tls.mode is TlsMode.OFF:
        del listeners["tls-port"]  # a Redis that was built without TLS rejects this setting
    lines = [
        f"bind {HOST}",
        *(f"{name} {value}" for name, value in listeners.items()),
        f"requirepass {password}",
        f"dir {directory}",
        "maxmemory-policy noeviction",
        "notify-keyspace-events Ex",
        'save ""',
        "appendonly no",
        "daemonize no",
    ]
    layout.write(directory / "redis.conf", "\n".join(lines) + "\n", owner, 0o600)


def redis_listeners(state: DemoState) -> dict[str, str]:
    """Return Redis' settings for its ports and TLS. The port 0 turns a listener off.

    They are in an order in which a running Redis accepts them one by one, and always keeps a port open.
    """
    mode = state.redis_tls.mode
    plain_port = str(state.redis.port)
    if mode is TlsMode.OFF:
        return {"port": plain_port, "tls-port": "0"}
    files = dict.fromkeys(("tls-cert-file", "tls-key-file"), str(state.tls_file("redis")))
    ports = {"tls-port": str(state.redis_tls_port), "port": "0" if mode is TlsMode.ONLY else plain_port}
    return files | {"tls-auth-clients": "no"} | ports


def redis_port(state: DemoState) -> int:
    """Return Redis' TLS port if it has TLS on, and otherwise its plain port."""
    return state.redis.port if state.redis_tls.mode is TlsMode.OFF else state.redis_tls_port


def start_redis(state: DemoState, owner: Owner) -> DemoState:
    """Start Redis, and wait until it accepts connections. Its password is passed only in its configuration file."""
    directory = state.directory / "redis"
    environment = _environment(state, "redis")
    argv = [find_program(REDIS, REDIS), str(directory / "redis.conf")]
    process = spawn(argv, environment, _log(directory / "redis.log", owner), directory, owner)
    await_port(redis_port(state), process, "Redis", directory / "redis.log")
    return replace(state, redis=replace(state.redis, process=process))


def start_epmd(state: DemoState, owner: Owner) -> DemoState:
    """Start the Erlang port mapper that only the demo's brokers use."""
    environment = rabbitmq.of_demo(state).first_on_path(_environment(state, "epmd"))
    argv = [find_program("epmd", "erlang-base", environment["PATH"]), "-address", HOST, "-port", str(state.epmd.port)]
    log = _log(state.directory / "epmd.log", owner)
    process = spawn(argv, environment, log, state.directory, owner)
    await_port(state.epmd.port, process, "epmd", log)
    return replace(state, epmd=replace(state.epmd, process=process))


def processes(state: DemoState) -> list[ProcessId]:
    """Return the running processes of Redis and epmd, including those that the demo's record does not have."""
    recorded = [
        service.process for service in (state.redis, state.epmd) if service.process is not None and service.is_up
    ]
    discovered = proc.working_in(state.directory / "redis", REDIS) + proc.marked(state.marker("epmd"))
    return recorded + [process for process in discovered if process not in recorded]


def _environment(state: DemoState, service: str) -> dict[str, str]:
    """Return the environment of a service, with the marker by which its processes are found."""
    return {
        "PATH": os.environ.get("PATH", SYSTEM_PATH),
        "LANG": "C.UTF-8",
        MARKER: state.marker(service).split("=", 1)[1],
    }


def _log(path: Path, owner: Owner) -> Path:
    """Create a log file for `owner` if it is missing, and return its path."""
    return path if path.exists() else layout.write(path, "", owner, 0o640)


def await_port(port: int, process: ProcessId, name: str, log: Path) -> None:
    """Wait until a process that was just started accepts connections on this port.

    Raises NotRunning, with the end of its log, if it exits. If it does not answer in time, end it and raise NotRunning
    too.
    """

    def check_alive(_: object = None) -> None:
        if not process.is_alive():
            proc.wait_gone([process], ANSWER_SECONDS)
            raise NotRunning(f"{name} exited at once; its last output: {_last_output(log)}")

    try:
        retry = Retry(ANSWER_SECONDS, proc.POLL_SECONDS, (OSError,))
        retry.call(lambda: socket.create_connection((HOST, port), timeout=1).close(), check_alive)
    except OSError as error:
        proc.end([process], term_seconds=1)
        raise NotRunning(f"{name} does not answer on {HOST}:{port} ({error}); log: {log}") from error


def _last_output(log: Path) -> str:
    return " | ".join(layout.tail(log, 5)) or f"none, see {log}"
