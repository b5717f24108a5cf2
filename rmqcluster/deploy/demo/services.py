"""The demo's own Redis and epmd, on loopback, separate from any others on the machine."""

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
    """Absolute path. Raises NotRunning naming the Debian package that has it."""
    found = shutil.which(name, path=path) or shutil.which(name, path=SYSTEM_PATH)
    if found is None:
        raise NotRunning(f"{name} is not installed. Type as root: apt-get install {package}")
    return found


def spawn(argv: Sequence[str], env: Mapping[str, str], log: Path, cwd: Path, owner: Owner | None) -> ProcessId:
    """Start a process that outlives us, in its own session; its output goes to `log`."""
    program = Program(argv, env, cwd, owner.name if owner is not None else None, tied=False)
    with log.open("ab") as output:
        pid = launch(program, subprocess.DEVNULL, output.fileno(), output.fileno())
    started = identify(pid)
    if started is None:
        proc.wait_gone([ProcessId(pid, 0)], ANSWER_SECONDS)
        raise NotRunning(f"{argv[0]} exited at once; its output: {_words(log)}")
    return started


def write_redis_configuration(state: DemoState, password: str, owner: Owner) -> None:
    directory = layout.make_directory(state.directory / "redis", owner, 0o700)
    listeners = redis_listeners(state)
    if state.redis_tls.mode is TlsMode.OFF:
        del listeners["tls-port"]  # a Redis that was built without TLS does not know it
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
    """In an order in which a running Redis takes them, and always has a port."""
    mode, plain = state.redis_tls.mode, str(state.redis.port)
    if mode is TlsMode.OFF:
        return {"port": plain, "tls-port": "0"}
    files = dict.fromkeys(("tls-cert-file", "tls-key-file"), str(state.tls_file("redis")))
    ports = {"tls-port": str(state.redis_tls_port), "port": "0" if mode is TlsMode.ONLY else plain}
    return files | {"tls-auth-clients": "no"} | ports


def redis_port(state: DemoState) -> int:
    return state.redis.port if state.redis_tls.mode is TlsMode.OFF else state.redis_tls_port


def start_redis(state: DemoState, owner: Owner) -> DemoState:
    """Start Redis and wait until it answers. The password is only in the configuration file."""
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
    """Redis and epmd, recorded or not."""
    known = [service.process for service in (state.redis, state.epmd) if service.process is not None and service.is_up]
    found = proc.working_in(state.directory / "redis", REDIS) + proc.marked(state.marker("epmd"))
    return known + [process for process in found if process not in known]


def _environment(state: DemoState, what: str) -> dict[str, str]:
    return {"PATH": os.environ.get("PATH", SYSTEM_PATH), "LANG": "C.UTF-8", MARKER: state.marker(what).split("=", 1)[1]}


def _log(path: Path, owner: Owner) -> Path:
    return path if path.exists() else layout.write(path, "", owner, 0o640)


def await_port(port: int, process: ProcessId, name: str, log: Path) -> None:
    """Until it accepts connections. Raises NotRunning with its last words."""

    def check_alive(_: object = None) -> None:
        if not process.is_alive():
            proc.wait_gone([process], ANSWER_SECONDS)
            raise NotRunning(f"{name} exited at once; its last output: {_words(log)}")

    try:
        answering = Retry(ANSWER_SECONDS, proc.POLL_SECONDS, (OSError,))
        answering.call(lambda: socket.create_connection((HOST, port), timeout=1).close(), check_alive)
    except OSError as error:
        proc.end([process], term_seconds=1)
        raise NotRunning(f"{name} does not answer on {HOST}:{port} ({error}); log: {log}") from error


def _words(log: Path) -> str:
    return " | ".join(layout.tail(log, 5)) or f"none, see {log}"
