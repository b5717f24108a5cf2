"""Starts and stops the demo's services for tasks: PostgreSQL, the scheduler and the workers.

They need a running cluster. `DemoState.tasks` records them by name: `postgres`, `scheduler`, `worker1` and `worker2`.
The *app* is the user's project, of which the workers run a copy. A development worker replaces both while it runs.
"""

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
from rmqcluster.deploy.demo import layout, proc, services, state, tls, watch
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import APP_ROLE, HOST, MARKER, DemoApp, DemoState, ServiceState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused
from rmqcluster.tasks.application import app_env

WORKERS = ("worker1", "worker2")
PREFIX = "tasks-"  # precedes a service's name in the environment variable that marks its processes
STOP_SECONDS = 30.0  # how long a service may take to stop; workers get their drain time on top
APP_USER = "app"  # the applications' role in PostgreSQL
# The settings that the workers take over from the environment of the command that starts them.
WORKER_SETTINGS: Sequence[table.Setting[Any]] = (table.WORKER_DRAIN, table.WORKER_SLOTS, table.WORKER_TIER)
SECONDS = 60.0  # how long a service may take to come up
POLL_SECONDS = 0.1
POSTGRES_VERSIONS = Path("/usr/lib/postgresql")  # where Debian installs each version, such as 9.6 or 15
INITDB = ("--auth=scram-sha-256", "--username=scheduler", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync")


def database(directory: Path | None = None) -> str:
    """Return the URL of the demo's database. Raises OperationRefused if it has no tasks, or they are switched off."""
    demo = state.load(directory or layout.default_directory())
    if "postgres" not in demo.tasks:
        raise OperationRefused(f"this demo has no tasks. Type: {DemoCommand('up --tasks')}")
    if demo.tasks_stopped:
        raise OperationRefused(f"this demo's tasks are stopped. Type: {DemoCommand('up --tasks')}")
    return url(demo)


def programs(demo: DemoState) -> Path:
    """Return the directory of the executables that the workers may run as tasks."""
    return demo.directory / "tasks"


def code(demo: DemoState, app: DemoApp) -> Path:
    """Return the directory with the copy of the user's code, which is the workers' working directory."""
    return demo.app_directory() / app.revision / "code"


def project(demo: DemoState, app: DemoApp) -> Path:
    """Return the directory in which the user's project is installed, if it has to be installed."""
    return demo.app_directory() / app.revision / "project"


def secrets_of(demo: DemoState, app: DemoApp) -> Path:
    """Return the directory with the copies of the app's secrets."""
    return demo.app_directory() / app.revision / "secrets"


def env_file_of(demo: DemoState, app: DemoApp) -> Path:
    """Return the path of the workers' copy of the app's `--env-file`."""
    return demo.app_directory() / app.revision / "env"


def edited_env_file(demo: DemoState) -> bytes | None:
    """Return the content of the user's `--env-file` if it differs from the workers' copy, and otherwise None.

    A deleted file is no edit: its copy stays in use, like that of the code. Raises ConfigurationError if the file
    cannot be read.
    """
    if demo.app is None or not demo.app.env_file or not os.access(demo.app.env_file, os.F_OK):
        return None
    content = app_env.content_of(Path(demo.app.env_file))
    return None if content == env_file_of(demo, demo.app).read_bytes() else content


def switched_on(demo: DemoState) -> DemoState:
    """Record that tasks are wanted, and save that. Call this before a `start` that is not part of a rollout.

    If none of the services runs, also record the present number of members and TLS mode as theirs.
    """
    if not any(service.is_up for service in demo.tasks.values()):
        demo = replace(demo, tasks_size=len(demo.nodes), tasks_tls=tls.use(demo, demo.tls_in_use))
    state.save(demo := replace(demo, tasks_stopped=False))
    return demo


def start(
    demo: DemoState, owner: Owner, say: Say, names: Sequence[str] = ("scheduler", *WORKERS), *, as_before: bool = False
) -> DemoState:
    """Start PostgreSQL and the services in `names` unless they run, and wait until the workers have reported.

    The database is created and migrated if need be. If no worker runs, the workers get the current settings and
    `--env-file`, unless `as_before` is set. Raises NotRunning if a service does not come up.
    """
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.errors import DatabaseUnavailable
    from rmqcluster.tasks.storage.database import migrate

    names = _without_replaced(demo, names)
    if not as_before and not any(processes(demo, name) for name in WORKERS):
        demo = replace(demo, worker_settings=worker_settings(demo))
        if demo.app is not None and (content := edited_env_file(demo)) is not None:
            write_file(env_file_of(demo, demo.app), content)
    if "postgres" not in demo.tasks:
        demo = replace(demo, tasks={"postgres": ServiceState(free_ports(1, demo.ports())[0])})
        _create_database(demo, owner)
        programs_directory = layout.make_directory(programs(demo), owner)
        layout.write(programs_directory / "hello", layout.shipped("image/tasks/hello"), owner, 0o755)
        state.save(demo)
    if not demo.tasks["postgres"].is_up:
        demo = _start_postgres(demo, owner)
        say(f"PostgreSQL on port {demo.tasks['postgres'].port}")
    # Retry, because PostgreSQL refuses connections while it recovers from a crash.
    Retry(SECONDS, POLL_SECONDS, (DatabaseUnavailable,)).call(lambda: migrate(url(demo)))
    with Tasks(url(demo), by="demo") as client:
        for name in names:
            if name not in demo.tasks or not demo.tasks[name].is_up:
                demo = _start(demo, name, owner)
                say(f"{name} started; log: {_log(demo, name)}")

        def workers_have_reported() -> bool:
            check_running(demo, names)
            query = "select id from worker where seen_at > now() - interval '5 seconds'"
            return len(client.rows(query)) >= len(set(names) & set(WORKERS)) or watch.is_closed(demo)

        if not Retry(SECONDS, POLL_SECONDS).until(workers_have_reported):
            raise NotRunning(with_logs(demo, names, f"the workers are not heard of within {SECONDS:g} s"))
    return demo


def check_running(demo: DemoState, names: Sequence[str]) -> None:
    """Raise NotRunning, with the end of its log, if one of these services has exited."""
    for name in names:
        if not demo.tasks[name].is_up:
            raise NotRunning(with_logs(demo, [name], f"{name} has exited", 20))


def with_logs(demo: DemoState, names: Sequence[str], what: str, count: int = 5) -> str:
    """Return the message `what`, followed by the last `count` lines of each of these services' logs."""
    lines = "\n".join(f"  | {line}" for name in names for line in layout.tail(_log(demo, name), count))
    return f"{what}. The last lines:\n{lines}"


def await_app_role(demo: DemoState) -> None:
    """Wait until the applications' role can log in to PostgreSQL. Raises DatabaseUnavailable if it cannot in time.

    A scheduler sets that role's password when it becomes the leader.
    """
    from rmqcluster.tasks.errors import DatabaseUnavailable
    from rmqcluster.tasks.storage.database import connect

    app_url = url_as(demo, APP_USER, demo.secret_file(APP_ROLE).read_text().strip())
    Retry(SECONDS, POLL_SECONDS, (DatabaseUnavailable,)).call(lambda: connect(app_url, "rmqcluster demo").close())


def worker_settings(demo: DemoState) -> dict[str, str]:
    """Return the workers' recorded settings, updated from this process's environment.

    Raises ConfigurationError if one of the new values is invalid.
    """
    from_environment = {setting.name: text for setting in WORKER_SETTINGS if (text := os.environ.get(setting.name))}
    reader = Reader(from_environment, None, lenient=False)
    for setting in WORKER_SETTINGS:
        reader.optional(setting)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return {**demo.worker_settings, **from_environment}


def outdated(demo: DemoState) -> list[str]:
    """Return a plan's line for each change that needs a restart of the scheduler and the workers."""
    before = demo.worker_settings
    changed = {name: text for name, text in worker_settings(demo).items() if before.get(name) != text}
    lines = [f"{name}: {before.get(name, 'not set')} -> {text}" for name, text in changed.items()]
    lines += state.release_differences(*(service for name, service in demo.tasks.items() if name != "postgres"))
    if demo.app is not None and edited_env_file(demo) is not None:
        lines.append(f"{demo.app.env_file}: changed")
    return lines if demo.secret_file(APP_ROLE).exists() else [*lines, f"PostgreSQL gets the role {APP_USER}"]


def environment(demo: DemoState, app: DemoApp | None) -> dict[str, str]:
    """Return the basic environment of a service, with its paths but none of rmqcluster's settings.

    On PYTHONPATH, the user's requirements come before rmqcluster's directory, which may be all of site-packages.
    """
    package_paths = [demo.app_directory() / app.packages] if app and app.packages else []
    project_paths = [project(demo, app)] if app and project(demo, app).exists() else []
    paths = [
        *([code(demo, app)] if app else []),
        *project_paths,
        *package_paths,
        Path(rmqcluster.__file__).parent.parent,
    ]
    variables = {"PATH": os.environ.get("PATH", services.SYSTEM_PATH), "LANG": "C.UTF-8"}
    return variables | {"PYTHONPATH": os.pathsep.join(map(str, paths))}


def with_postgres(demo: DemoState, owner: Owner) -> DemoState:
    """Start PostgreSQL unless it runs, and return the record. Its database has to exist."""
    return demo if demo.tasks["postgres"].is_up else _start_postgres(demo, owner)


def are_wanted(demo: DemoState) -> bool:
    """Tell whether the demo has services for tasks, and they have not been switched off."""
    return bool(demo.tasks) and not demo.tasks_stopped


def missing(demo: DemoState) -> list[str]:
    """Return the services that do not run, except the workers while a development worker replaces them."""
    names = _without_replaced(demo, ("postgres", "scheduler", *WORKERS))
    return [name for name in names if not (name in demo.tasks and demo.tasks[name].is_up)]


def stopped(demo: DemoState) -> tuple[str, ...]:
    """Return the services that were once started and are still wanted, but do not run."""
    return tuple(name for name in missing(demo) if name in demo.tasks) if are_wanted(demo) else ()


def development_workers(demo: DemoState) -> list[ProcessId]:
    """Return a list with the development worker's process, which is empty if none runs."""
    return [process for process in (demo.development_worker,) if process and process.is_alive()]


def failed_load_marker(demo: DemoState) -> Path:
    """Return the path of the file that exists while the development worker cannot load its project.

    This is not in the demo's record, because writing that needs a lock which another command may hold for minutes.
    """
    return demo.directory / "development-not-loaded"


def has_unloaded_project(demo: DemoState) -> bool:
    """Tell whether a development worker is waiting for its project to be corrected."""
    return bool(development_workers(demo)) and failed_load_marker(demo).exists()


def _without_replaced(demo: DemoState, names: Sequence[str]) -> Sequence[str]:
    """Return these names, without those of the workers if a development worker replaces them."""
    return [name for name in names if name not in WORKERS] if development_workers(demo) else names


def stop_workers(demo: DemoState, say: Say) -> None:
    """Stop the workers, including a development worker.

    Running tasks may finish first, within the drain time with which the workers were started. A worker that is still
    there `STOP_SECONDS` after that is killed.
    """
    running = [process for name in WORKERS for process in processes(demo, name)] + development_workers(demo)
    drain_seconds = Reader(demo.worker_settings, None, lenient=False).value(table.WORKER_DRAIN)
    if running:
        say(f"the workers stop; running tasks get up to {drain_seconds:g} s to end")
    proc.end(running, drain_seconds + STOP_SECONDS)


def stop_clients(demo: DemoState, say: Say = lambda _: None) -> None:
    """Stop the workers, and then the scheduler, which records their last results. PostgreSQL keeps running."""
    stop_workers(demo, say)
    names = [name for name in demo.tasks if name != "postgres"]
    proc.end([process for name in names for process in processes(demo, name)], STOP_SECONDS)


def stop(demo: DemoState, say: Say = lambda _: None) -> None:
    """Stop the workers, the scheduler and PostgreSQL, and keep the data."""
    stop_clients(demo, say)
    postgres_processes = [service.process for service in demo.tasks.values() if service.process and service.is_up]
    proc.send(postgres_processes, signal.SIGINT)  # after SIGTERM, PostgreSQL waits for every client to leave
    proc.wait_gone(postgres_processes, STOP_SECONDS)
    proc.end(processes(demo), term_seconds=0)


def processes(demo: DemoState, name: str = "") -> list[ProcessId]:
    """Return the running processes of one service, such as `worker1`, or of all services if `name` is empty."""
    marked = proc.marked(demo.marker() + PREFIX + (f"{name}." if name else ""))
    recorded = [
        service.process
        for service_name, service in demo.tasks.items()
        if service.process and service.is_up and name in ("", service_name)
    ]
    # Only root can read the environment of the scheduler and the workers, so other users do not find their
    # markers.
    return [process for process in recorded if process not in marked] + marked


def url(demo: DemoState) -> str:
    """Return the database's URL with the scheduler's account and password."""
    return url_as(demo, "scheduler", demo.secret_file("scheduler").read_text().strip())


def url_as(demo: DemoState, user: str, password: str) -> str:
    return _url(demo, f"{user}:{password}")


def app_address(demo: DemoState) -> str:
    """Return the database's URL for the applications' role, without its password."""
    return _url(demo, APP_USER)


def _url(demo: DemoState, login: str) -> str:
    port = demo.tasks["postgres"].port
    if demo.tasks_tls.mode is TlsMode.OFF:
        return f"postgresql://{login}@{HOST}:{port}/postgres"
    tls_options = f"hostaddr={HOST}&sslmode=verify-full&sslrootcert={quote(str(demo.tls_file('ca')))}"
    return f"postgresql://{login}@localhost:{port}/postgres?{tls_options}"


def _program(name: str, data: Path | None = None) -> str:
    """Return the path of one of PostgreSQL's programs. Raises NotRunning if it is not installed.

    PATH comes first. Debian keeps the server's programs outside PATH, in a directory for each version. Among those, the
    version that created the directory `data` is preferred, because no other can open it, and otherwise the newest.
    """
    data_version = _data_version(data) if data else None

    def preference(program: Path) -> tuple[bool, list[int]]:
        version = program.parents[1].name
        return version == data_version, [int(part) for part in version.split(".") if part.isdecimal()]

    path = shutil.which(name) or max(POSTGRES_VERSIONS.glob(f"*/bin/{name}"), key=preference, default=None)
    if path is None:
        raise NotRunning(f"{name} is not installed. Type as root: apt-get install postgresql")
    return str(path)


def _data_version(data: Path) -> str | None:
    """Return the major version of PostgreSQL that created this data directory, or None if it cannot be read."""
    try:
        return (data / "PG_VERSION").read_text("ascii").strip()
    except (OSError, ValueError):
        return None  # PostgreSQL itself says what is wrong with the directory


def _create_database(demo: DemoState, owner: Owner) -> None:
    directory = layout.make_directory(demo.directory / "postgres", owner, 0o700)
    argv = [_program("initdb"), *INITDB, f"--pwfile={demo.secret_file('scheduler')}", f"--pgdata={directory / 'data'}"]
    user, group = (owner.uid, owner.gid) if owner.name else (None, None)
    result = run(argv, SECONDS, cwd=directory, user=user, group=group)
    if result.code:
        raise NotRunning(f"initdb failed: {result.err.strip()[-500:]}")


def _start_postgres(demo: DemoState, owner: Owner) -> DemoState:
    """Start PostgreSQL on loopback, in the tasks' TLS mode, and wait until it accepts connections."""
    port = demo.tasks["postgres"].port
    directory = demo.directory / "postgres"
    settings = {"listen_addresses": HOST, "port": port, "unix_socket_directories": "", "logging_collector": "off"}
    if demo.tasks_tls.mode is not TlsMode.OFF:
        settings |= {"ssl": "on", "ssl_cert_file": demo.tls_file("postgres"), "ssl_key_file": demo.tls_file("postgres")}
    if demo.tasks_tls.mode is TlsMode.ONLY:
        settings["hba_file"] = layout.write(
            directory / "tls_only.conf", f"hostssl all all {HOST}/32 scram-sha-256\n", owner
        )
    argv = [
        _program("postgres", directory / "data"),
        "-D",
        str(directory / "data"),
        *(argument for setting in settings.items() for argument in ("-c", "=".join(map(str, setting)))),
    ]
    demo = _spawn(demo, "postgres", argv, {}, owner)
    process = demo.tasks["postgres"].process
    assert process is not None
    services.await_port(port, process, "PostgreSQL", _log(demo, "postgres"))
    return demo


def broker_settings(demo: DemoState, name: str) -> dict[str, str]:
    """Return the environment variables with which this scheduler or worker connects to the brokers."""
    is_worker = name in WORKERS
    password_file = demo.secret_file("worker" if is_worker else "scheduler")
    servers = ",".join(f"{node.amqp_address(demo.tasks_tls.mode)}/%2Ffog" for node in demo.nodes)
    variables = {
        "RMQCLUSTER_SERVERS": servers,
        "RMQCLUSTER_USER": name if is_worker else "scheduler",
        "RMQCLUSTER_PASSWORD_FILE": str(password_file),
    }
    if demo.tasks_tls.mode is not TlsMode.OFF:
        variables["RMQCLUSTER_TLS_CA"] = str(demo.tls_file("ca"))
    return variables


def _start(demo: DemoState, name: str, owner: Owner) -> DemoState:
    """Start the scheduler or a worker, as a client of this cluster.

    Like the supervisors, it starts as the current user, because another user may not be able to read this Python or
    rmqcluster.
    """
    is_worker = name in WORKERS
    variables = broker_settings(demo, name)
    if is_worker:
        variables |= {**demo.worker_settings, "RMQCLUSTER_TASKS_DIRECTORY": str(programs(demo))}
        if demo.app is not None:
            variables |= _settings_of_app(demo, demo.app)
    else:
        if not demo.secret_file(APP_ROLE).exists():  # a demo of an earlier release does not have it yet
            layout.write(demo.secret_file(APP_ROLE), secrets.token_urlsafe(24) + "\n", owner, 0o600)
        variables[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = str(demo.secret_file(APP_ROLE))
        variables["RMQCLUSTER_DATABASE_URL"] = url(demo)
    if name == "scheduler":
        host, _, port = demo.settings.get("RMQCLUSTER_SCHEDULER_ADDRESS", "").partition(":")
        variables |= {"RMQCLUSTER_HTTP_BIND": host, "RMQCLUSTER_TASKS_METRICS_PORT": port}
    argv = [sys.executable, "-m", "rmqcluster", "worker" if is_worker else "scheduler"]
    return _spawn(demo, name, argv, variables, None)


def _settings_of_app(demo: DemoState, app: DemoApp) -> dict[str, str]:
    """Return the environment variables that give a worker the app's modules, secrets, variables and database."""
    settings = {table.WORKER_APP.name: ",".join(app.modules), table.WORKER_SECRETS.name: str(secrets_of(demo, app))}
    if app.env_file:
        settings[table.WORKER_ENV_FILE.name] = str(env_file_of(demo, app))
    if demo.secret_file(APP_ROLE).exists():
        settings[table.WORKER_DATABASE.name] = app_address(demo)
        settings[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = str(demo.secret_file(APP_ROLE))
    return settings


def _spawn(demo: DemoState, name: str, argv: list[str], variables: Mapping[str, str], owner: Owner | None) -> DemoState:
    """Start a service's process with its log and its marker, and save it in the demo's record."""
    app = demo.app if name in WORKERS else None
    full_environment = environment(demo, app)
    full_environment |= {MARKER: demo.marker(PREFIX + name).split("=", 1)[1], **variables}
    log = _log(demo, name)
    log.touch(0o640)
    process = services.spawn(argv, full_environment, log, code(demo, app) if app else demo.directory, owner)
    service = replace(demo.tasks.get(name, ServiceState(0)), process=process, release=rmqcluster.__version__)
    demo = replace(demo, tasks={**demo.tasks, name: service})
    state.save(demo)
    return demo


def _log(demo: DemoState, name: str) -> Path:
    return demo.directory / f"{name}.log"
