"""The demo's PostgreSQL, its scheduler and its workers, beside a cluster that runs."""

import os
import secrets
import shutil
import signal
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

import rmqcluster
from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.base.process.programs import run
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.demo import layout, proc, services, state, tls
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import APP_ROLE, HOST, MARKER, DemoApp, DemoState, ServiceState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused
from rmqcluster.tasks.application import app_env

WORKERS = ("worker1", "worker2")
PREFIX = "tasks-"  # of what marks their processes
STOP_SECONDS = 30.0  # beyond the time for which workers drain
APP_USER = "app"
# Taken from our environment.
WORKER_SETTINGS: Sequence[table.Setting[Any]] = (table.WORKER_DRAIN, table.WORKER_SLOTS, table.WORKER_TIER)
SECONDS, POLL_SECONDS = 60.0, 0.1
INITDB = ("--auth=scram-sha-256", "--username=scheduler", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync")


def database(directory: Path | None = None) -> str:
    """Where the tasks of this demo are. Raises OperationRefused when it has none."""
    demo = state.load(directory or layout.default_directory())
    if "postgres" not in demo.tasks:
        raise OperationRefused(f"this demo has no tasks. Type: {DemoCommand('up --tasks')}")
    if demo.tasks_stopped:
        raise OperationRefused(f"this demo's tasks are stopped. Type: {DemoCommand('up --tasks')}")
    return url(demo)


def programs(demo: DemoState) -> Path:
    """The directory of what its workers may run."""
    return demo.directory / "tasks"


def code(demo: DemoState, app: DemoApp) -> Path:
    """The copy of the user's directory, in which the workers start."""
    return demo.app_directory() / app.revision / "code"


def project(demo: DemoState, app: DemoApp) -> Path:
    """Where the user's project is installed, if it is."""
    return demo.app_directory() / app.revision / "project"


def secrets_of(demo: DemoState, app: DemoApp) -> Path:
    return demo.app_directory() / app.revision / "secrets"


def env_file_of(demo: DemoState, app: DemoApp) -> Path:
    """The copy that the workers read."""
    return demo.app_directory() / app.revision / "env"


def edited_env_file(demo: DemoState) -> bytes | None:
    """The user's, if it differs from the copy. Like the code's, that outlives its source. Raises ConfigurationError."""
    if demo.app is None or not demo.app.env_file or not os.access(demo.app.env_file, os.F_OK):
        return None
    content = app_env.content_of(Path(demo.app.env_file))
    return None if content == env_file_of(demo, demo.app).read_bytes() else content


def switched_on(demo: DemoState) -> DemoState:
    """Records that tasks are wanted, before a `start` that is no part of a rollout."""
    if not any(service.is_up for service in demo.tasks.values()):
        demo = replace(demo, tasks_size=len(demo.nodes), tasks_tls=tls.use(demo, demo.tls_in_use))
    state.save(demo := replace(demo, tasks_stopped=False))
    return demo


def start(
    demo: DemoState, owner: Owner, say: Say, names: Sequence[str] = ("scheduler", *WORKERS), *, as_before: bool = False
) -> DemoState:
    """Start what is missing; returns when the workers are there. `as_before`: without new settings or variables."""
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.storage.database import DatabaseUnavailable, migrate

    names = _without_replaced(demo, names)
    if not as_before and not any(processes(demo, name) for name in WORKERS):
        demo = replace(demo, worker_settings=worker_settings(demo))
        if demo.app is not None and (content := edited_env_file(demo)) is not None:
            write_file(env_file_of(demo, demo.app), content)
    if "postgres" not in demo.tasks:
        demo = replace(demo, tasks={"postgres": ServiceState(free_ports(1, demo.ports())[0])})
        _create_database(demo, owner)
        place = layout.make_directory(programs(demo), owner)
        layout.write(place / "hello", layout.shipped("image/tasks/hello"), owner, 0o755)
        state.save(demo)
    if not demo.tasks["postgres"].is_up:
        demo = _start_postgres(demo, owner)
        say(f"PostgreSQL on port {demo.tasks['postgres'].port}")
    Retry(SECONDS, POLL_SECONDS, (DatabaseUnavailable,)).call(lambda: migrate(url(demo)))  # after a crash it recovers
    with Tasks(url(demo), by="demo") as tasks:
        for name in names:
            if name not in demo.tasks or not demo.tasks[name].is_up:
                demo = _start(demo, name, owner)
                say(f"{name} started; log: {_log(demo, name)}")

        def are_heard_of() -> bool:
            check_running(demo, names)
            query = "select id from worker where seen_at > now() - interval '5 seconds'"
            return len(tasks.rows(query)) >= len(set(names) & set(WORKERS))

        if not Retry(SECONDS, POLL_SECONDS).until(are_heard_of):
            raise NotRunning(with_logs(demo, names, f"the workers are not heard of within {SECONDS:g} s"))
    return demo


def check_running(demo: DemoState, names: Sequence[str]) -> None:
    """Raises NotRunning."""
    for name in names:
        if not demo.tasks[name].is_up:
            raise NotRunning(with_logs(demo, [name], f"{name} has exited", 20))


def with_logs(demo: DemoState, names: Sequence[str], what: str, count: int = 5) -> str:
    lines = "\n".join(f"  | {line}" for name in names for line in layout.tail(_log(demo, name), count))
    return f"{what}. The last lines:\n{lines}"


def await_app_role(demo: DemoState) -> None:
    """A scheduler sets its password when it begins to lead. Raises DatabaseUnavailable."""
    from rmqcluster.tasks.storage.database import DatabaseUnavailable, connect

    where = url_as(demo, APP_USER, demo.secret_file(APP_ROLE).read_text().strip())
    Retry(SECONDS, POLL_SECONDS, (DatabaseUnavailable,)).call(lambda: connect(where, "rmqcluster demo").close())


def worker_settings(demo: DemoState) -> dict[str, str]:
    """What the workers had, with what our environment says now. Raises ConfigurationError."""
    given = {one.name: text for one in WORKER_SETTINGS if (text := os.environ.get(one.name))}
    reader = Reader(given, None, lenient=False)
    for one in WORKER_SETTINGS:
        reader.optional(one)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return {**demo.worker_settings, **given}


def outdated(demo: DemoState) -> list[str]:
    """What takes a restart of schedulers and workers."""
    before = demo.worker_settings
    changed = {name: text for name, text in worker_settings(demo).items() if before.get(name) != text}
    found = [f"{name}: {before.get(name, 'not set')} -> {text}" for name, text in changed.items()]
    found += state.release_differences(*(service for name, service in demo.tasks.items() if name != "postgres"))
    if demo.app is not None and edited_env_file(demo) is not None:
        found.append(f"{demo.app.env_file}: changed")
    return found if demo.secret_file(APP_ROLE).exists() else [*found, f"PostgreSQL gets the role {APP_USER}"]


def environment(demo: DemoState, app: DemoApp | None) -> dict[str, str]:
    """Without any setting. The user's requirements come before ours, which may be all of site-packages."""
    installed = [demo.app_directory() / app.packages] if app and app.packages else []
    built = [project(demo, app)] if app and project(demo, app).exists() else []
    paths = [*([code(demo, app)] if app else []), *built, *installed, Path(rmqcluster.__file__).parent.parent]
    found = {"PATH": os.environ.get("PATH", services.SYSTEM_PATH), "LANG": "C.UTF-8"}
    return found | {"PYTHONPATH": os.pathsep.join(map(str, paths))}


def with_postgres(demo: DemoState, owner: Owner) -> DemoState:
    return demo if demo.tasks["postgres"].is_up else _start_postgres(demo, owner)


def are_wanted(demo: DemoState) -> bool:
    return bool(demo.tasks) and not demo.tasks_stopped


def missing(demo: DemoState) -> list[str]:
    names = _without_replaced(demo, ("postgres", "scheduler", *WORKERS))
    return [name for name in names if not (name in demo.tasks and demo.tasks[name].is_up)]


def stopped(demo: DemoState) -> tuple[str, ...]:
    """Those that were started and are still wanted, but do not run."""
    return tuple(name for name in missing(demo) if name in demo.tasks) if are_wanted(demo) else ()


def development_workers(demo: DemoState) -> list[ProcessId]:
    """The one that runs, if any."""
    return [process for process in (demo.development_worker,) if process and process.is_alive()]


def failed_load_marker(demo: DemoState) -> Path:
    """Not in the demo's record: that takes a lock, which another command may hold for minutes."""
    return demo.directory / "development-not-loaded"


def has_unloaded_project(demo: DemoState) -> bool:
    """Does a development worker wait for its project to be corrected?"""
    return bool(development_workers(demo)) and failed_load_marker(demo).exists()


def _without_replaced(demo: DemoState, names: Sequence[str]) -> Sequence[str]:
    return [name for name in names if name not in WORKERS] if development_workers(demo) else names


def stop_workers(demo: DemoState, say: Say) -> None:
    """They let their tasks run for as long as they were told at their start."""
    running = [process for name in WORKERS for process in processes(demo, name)] + development_workers(demo)
    drain_seconds = Reader(demo.worker_settings, None, lenient=False).value(table.WORKER_DRAIN)
    if running:
        say(f"the workers stop; running tasks get up to {drain_seconds:g} s to end")
    proc.end(running, drain_seconds + STOP_SECONDS)


def stop_clients(demo: DemoState, say: Say = lambda _: None) -> None:
    """Workers, then the schedulers, which record their last results."""
    stop_workers(demo, say)
    names = [name for name in demo.tasks if name != "postgres"]
    proc.end([process for name in names for process in processes(demo, name)], STOP_SECONDS)


def stop(demo: DemoState, say: Say = lambda _: None) -> None:
    """All of it; the data stays."""
    stop_clients(demo, say)
    server = [one.process for one in demo.tasks.values() if one.process and one.is_up]
    proc.send(server, signal.SIGINT)  # after SIGTERM, PostgreSQL waits for every client to leave
    proc.wait_gone(server, STOP_SECONDS)
    proc.end(processes(demo), term_seconds=0)


def processes(demo: DemoState, name: str = "") -> list[ProcessId]:
    """Of this one, like `worker1`, or all of them."""
    found = proc.marked(demo.marker() + PREFIX + (f"{name}." if name else ""))
    recorded = [one.process for key, one in demo.tasks.items() if one.process and one.is_up and name in ("", key)]
    # As another user than root the environment of scheduler and workers cannot be read.
    return [process for process in recorded if process not in found] + found


def url(demo: DemoState) -> str:
    return url_as(demo, "scheduler", demo.secret_file("scheduler").read_text().strip())


def url_as(demo: DemoState, user: str, password: str) -> str:
    return _url(demo, f"{user}:{password}")


def app_address(demo: DemoState) -> str:
    """The URL for the applications' role, without its password."""
    return _url(demo, APP_USER)


def _url(demo: DemoState, login: str) -> str:
    port = demo.tasks["postgres"].port
    if demo.tasks_tls.mode is TlsMode.OFF:
        return f"postgresql://{login}@{HOST}:{port}/postgres"
    verified = f"hostaddr={HOST}&sslmode=verify-full&sslrootcert={quote(str(demo.tls_file('ca')))}"
    return f"postgresql://{login}@localhost:{port}/postgres?{verified}"


def _program(name: str) -> str:
    """Debian keeps the server's programs of each version in a directory of their own."""
    found = shutil.which(name) or max(map(str, Path("/usr/lib/postgresql").glob(f"*/bin/{name}")), default=None)
    if found is None:
        raise NotRunning(f"{name} is not installed. Type as root: apt-get install postgresql")
    return found


def _create_database(demo: DemoState, owner: Owner) -> None:
    place = layout.make_directory(demo.directory / "postgres", owner, 0o700)
    argv = [_program("initdb"), *INITDB, f"--pwfile={demo.secret_file('scheduler')}", f"--pgdata={place / 'data'}"]
    user, group = (owner.uid, owner.gid) if owner.name else (None, None)
    done = run(argv, SECONDS, cwd=place, user=user, group=group)
    if done.code:
        raise NotRunning(f"initdb failed: {done.err.strip()[-500:]}")


def _start_postgres(demo: DemoState, owner: Owner) -> DemoState:
    port, place = demo.tasks["postgres"].port, demo.directory / "postgres"
    given = {"listen_addresses": HOST, "port": port, "unix_socket_directories": "", "logging_collector": "off"}
    if demo.tasks_tls.mode is not TlsMode.OFF:
        given |= {"ssl": "on", "ssl_cert_file": demo.tls_file("postgres"), "ssl_key_file": demo.tls_file("postgres")}
    if demo.tasks_tls.mode is TlsMode.ONLY:
        given["hba_file"] = layout.write(place / "tls_only.conf", f"hostssl all all {HOST}/32 scram-sha-256\n", owner)
    argv = [
        _program("postgres"),
        "-D",
        str(place / "data"),
        *(word for one in given.items() for word in ("-c", "=".join(map(str, one)))),
    ]
    demo = _spawn(demo, "postgres", argv, {}, owner)
    process = demo.tasks["postgres"].process
    assert process is not None
    services.await_port(port, process, "PostgreSQL", _log(demo, "postgres"))
    return demo


def broker_settings(demo: DemoState, name: str) -> dict[str, str]:
    """With which this scheduler or worker reaches the brokers."""
    is_worker = name in WORKERS
    secret = demo.secret_file("worker" if is_worker else "scheduler")
    servers = ",".join(f"{one.amqp_address(demo.tasks_tls.mode)}/%2Ffog" for one in demo.nodes)
    variables = {
        "RMQCLUSTER_SERVERS": servers,
        "RMQCLUSTER_USER": name if is_worker else "scheduler",
        "RMQCLUSTER_PASSWORD_FILE": str(secret),
    }
    if demo.tasks_tls.mode is not TlsMode.OFF:
        variables["RMQCLUSTER_TLS_CA"] = str(demo.tls_file("ca"))
    return variables


def _start(demo: DemoState, name: str, owner: Owner) -> DemoState:
    """The scheduler or a worker, as an application of this cluster.

    As our own user, like the supervisors: another one may not be able to reach this interpreter or the package.
    """
    is_worker, variables = name in WORKERS, broker_settings(demo, name)
    if is_worker:
        variables |= {**demo.worker_settings, "RMQCLUSTER_TASKS_DIRECTORY": str(programs(demo))}
        if demo.app is not None:
            variables |= _settings_of_app(demo, demo.app)
    else:
        if not demo.secret_file(APP_ROLE).exists():  # in a demo of an earlier release
            layout.write(demo.secret_file(APP_ROLE), secrets.token_urlsafe(24) + "\n", owner, 0o600)
        variables[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = str(demo.secret_file(APP_ROLE))
        variables["RMQCLUSTER_DATABASE_URL"] = url(demo)
    if name == "scheduler":
        host, _, port = demo.settings.get("RMQCLUSTER_SCHEDULER_ADDRESS", "").partition(":")
        variables |= {"RMQCLUSTER_HTTP_BIND": host, "RMQCLUSTER_TASKS_METRICS_PORT": port}
    argv = [sys.executable, "-m", "rmqcluster", "worker" if is_worker else "scheduler"]
    return _spawn(demo, name, argv, variables, None)


def _settings_of_app(demo: DemoState, app: DemoApp) -> dict[str, str]:
    settings = {table.WORKER_APP.name: ",".join(app.modules), table.WORKER_SECRETS.name: str(secrets_of(demo, app))}
    if app.env_file:
        settings[table.WORKER_ENV_FILE.name] = str(env_file_of(demo, app))
    if demo.secret_file(APP_ROLE).exists():
        settings[table.WORKER_DATABASE.name] = app_address(demo)
        settings[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = str(demo.secret_file(APP_ROLE))
    return settings


def _spawn(demo: DemoState, name: str, argv: list[str], variables: Mapping[str, str], owner: Owner | None) -> DemoState:
    app = demo.app if name in WORKERS else None
    given = environment(demo, app)
    given |= {MARKER: demo.marker(PREFIX + name).split("=", 1)[1], **variables}
    log = _log(demo, name)
    log.touch(0o640)
    process = services.spawn(argv, given, log, code(demo, app) if app else demo.directory, owner)
    started = replace(demo.tasks.get(name, ServiceState(0)), process=process, release=rmqcluster.__version__)
    demo = replace(demo, tasks={**demo.tasks, name: started})
    state.save(demo)
    return demo


def _log(demo: DemoState, name: str) -> Path:
    return demo.directory / f"{name}.log"
