"""Gives the workers what `.env` asks for: the user's functions, their variables and secrets, and time to drain.

The functions change the normalised stack in a `Wiring` in place. They need nothing new in the stack files, so the files
of any release work. An *app* is the set of the user's modules that WORKER_APP names.
"""

import math
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

from rmqcluster.base.config import parse, table
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose.stack_contents import BYTES_MAX
from rmqcluster.deploy.swarm.compose.stack_file import Stack, role
from rmqcluster.deploy.swarm.facts import SCHEDULER_ROLE, WORKER_ROLE
from rmqcluster.deploy.swarm.project.wiring import APP_PASS, Wiring, given
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_env, app_files
from rmqcluster.tasks.protocol.functions import SECRET, variable_of

APP = "WORKER_APP"
APP_FROM = "WORKER_APP_FROM"
SECRETS = "WORKER_SECRETS"
DRAIN = "WORKER_DRAIN"
IMAGE = "WORKER_IMAGE"
ENV_FILE = "WORKER_ENV_FILE"
ENV_FILE_KEY = ENV_FILE.lower()  # the key of that file's secret in the stack
DRAIN_SECONDS = 3600.0
LAST_SECONDS = 30  # the time between the end of a drain and SIGKILL, for stopping tasks and giving them back
KEY_PREFIX = "tasks."  # begins the key of a task secret in the stack
TARGET_PREFIX = "tasks/"  # begins its path below /run/secrets
_HOST = '{{printf "%.48s" .Node.Hostname}}'  # cut short, because a host name may have only 64 characters
_DATABASE_URL = re.compile(
    r"postgres(?:ql)?://(?:[^/@]*@)?(?P<hosts>[^/?@]+)(?P<name>/[^?@]+)(?:\?(?P<options>[^@]*))?"
)
# Only these options of the schedulers' database URL are passed on to workers. Others may hold the schedulers'
# login.
_SHARED_OPTIONS = ("host", "hostaddr", "port", "sslmode", "sslrootcert", "target_session_attrs")


def app_image(variables: Mapping[str, str]) -> str:
    """Return the name of the workers' image with the user's code. Each stack has its own, as their code may differ."""
    return f"rmqcluster-app:{variables.get('STACK') or 'fog'}"


def wire(wired: Wiring) -> None:
    """Give the workers their drain time, the name of the schedulers' account, and the app.

    Stack files from before workers could drain keep their 8 s for stopping, until `.env` sets WORKER_DRAIN or an app.
    Raises ConfigurationError.
    """
    workers = _workers(wired.stack)
    variables = wired.variables
    if not workers:
        return
    wired.used |= {DRAIN, *((APP, APP_FROM) if variables.get(APP) else ())}
    seconds = given(variables, DRAIN, table.WORKER_DRAIN.parse, DRAIN_SECONDS)
    scheduler_environments = (
        service["environment"] for service in wired.stack["services"].values() if role(service) == SCHEDULER_ROLE
    )
    scheduler_account = next((environment.get(table.CLIENT_USER.name) for environment in scheduler_environments), None)
    for name, service in workers.items():
        environment = service["environment"]
        if variables.get(DRAIN) or variables.get(APP) or environment.get(table.WORKER_DRAIN.name):
            _drain(name, service, seconds)
        if scheduler_account not in (None, table.SCHEDULER_USER.default):
            environment.setdefault(table.SCHEDULER_USER.name, scheduler_account)
    if modules := given(variables, APP, parse.modules):
        _app(workers, modules, variables.get(IMAGE) or app_image(variables))
        _let_tasks_submit(wired)


def _drain(name: str, service: dict[str, Any], default: float) -> None:
    """Let a worker service drain before Swarm kills it.

    A drain time in the stack file wins over `default`. If the file has none, the service's replacement is also made to
    start during the drain, unless the two cannot share a host.
    """
    environment = service["environment"]
    deploy = service["deploy"]
    seconds_in_file = given({name: str(environment.get(table.WORKER_DRAIN.name) or "")}, name, table.WORKER_DRAIN.parse)
    seconds = math.ceil(default if seconds_in_file is None else seconds_in_file)
    environment[table.WORKER_DRAIN.name] = str(seconds)
    service["stop_grace_period"] = f"{seconds + LAST_SECONDS}s"
    service.setdefault("hostname", f"{name[:15]}.{_HOST}")
    is_exclusive = service.get("ports") or deploy.get("placement", {}).get("max_replicas_per_node")
    # A file without its own drain time dates from when workers stopped within seconds, so override its order.
    # That works only if two of these workers can share a host.
    if seconds_in_file is None and not is_exclusive:
        deploy["update_config"] = {**deploy.get("update_config", {}), "order": "start-first"}


def _app(workers: dict[str, dict[str, Any]], modules: tuple[str, ...], image: str) -> None:
    """Tell the workers that run `image` to load the modules. Workers with another image do not have the code."""
    names = [name for name, service in workers.items() if service.get("image") == image]
    if not names:
        raise ConfigurationError(
            f"{APP}: compose.tasks.yml names the workers' image itself. Write `image: ${{{IMAGE}}}` there, and "
            f"set {IMAGE} in .env to that image: the code is added to it"
        )
    for name in names:
        workers[name]["environment"][table.WORKER_APP.name] = ",".join(modules)


def _let_tasks_submit(wired: Wiring) -> None:
    """Let running tasks submit others, by giving workers the schedulers' database and the applications' role.

    Only the workers of the app get them. Nothing is done without a scheduler, that role's password and the database's
    address.
    """
    schedulers = [
        service["environment"] for service in wired.stack["services"].values() if role(service) == SCHEDULER_ROLE
    ]
    if not (schedulers and wired.variables.get(APP_PASS) and (database := _database(schedulers[0], wired.variables))):
        return
    user = quote(str(schedulers[0].get(table.POSTGRES_APP_USER.name) or table.POSTGRES_APP_USER.default), safe="")
    for service in _workers_of_app(wired.stack):
        environment = service["environment"]
        environment.setdefault(table.WORKER_DATABASE.name, f"postgresql://{user}@{database}")
        if environment.keys().isdisjoint(table.POSTGRES_APP_PASSWORD.names):
            environment[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = _mount_for_root(service, APP_PASS.lower())


def _database(scheduler: Mapping[str, Any], variables: Mapping[str, str]) -> str | None:
    """Return the part of the schedulers' database URL that follows the login, or None if it cannot be worked out."""
    if any(map(scheduler.get, table.DATABASE_URL.names)):
        if not (url := _DATABASE_URL.fullmatch(variables.get(table.DATABASE_URL.name, ""))):
            return None
        options = [pair for pair in (url["options"] or "").split("&") if pair.partition("=")[0] in _SHARED_OPTIONS]
        return f"{url['hosts']}{url['name']}?{'&'.join(options)}".removesuffix("?")
    settings = (table.POSTGRES_HOST, table.POSTGRES_PORT, table.POSTGRES_DB)
    host, port, name = (str(scheduler.get(setting.name) or setting.default) for setting in settings)
    host = f"[{host.strip('[]')}]" if ":" in host else host
    return f"{host}:{port}/{quote(name, safe='')}"


def _mount_for_root(service: dict[str, Any], key: str) -> str:
    """Mount a secret so that only root can read it, and return its path. An existing mount of it stays as it is."""
    for mount in service.get("secrets", ()):
        if key == (mount["source"] if isinstance(mount, dict) else mount):
            target = mount.get("target") if isinstance(mount, dict) else None
            return str(Path("/run/secrets", target or key))
    service["secrets"] = [*service.get("secrets", ()), {"source": key, "target": key, "mode": 0o400}]
    return f"/run/secrets/{key}"


def env_file(variables: Mapping[str, str], directory: Path) -> Path | None:
    """Return the file with the application's variables, which `--env-file` named, or None if the stack has none.

    Raises ConfigurationError if the file is named but missing.
    """
    if not variables.get(ENV_FILE):
        return None
    if not (path := directory / variables[ENV_FILE]).exists():
        raise ConfigurationError(
            f"{ENV_FILE}: there is no file {printable(str(path), 400)}, and without it the workers would lose their "
            "variables. Copy it from the manager that deployed them"
        )
    return path


def mount_env_file(wired: Wiring, directory: Path) -> None:
    """Give the workers the file with the application's variables, as a secret whose name changes with its content.

    If there is an app, only its workers get the file. A file without variables is left out. Raises ConfigurationError.
    """
    workers = _workers_of_app(wired.stack) if wired.variables.get(APP) else [*_workers(wired.stack).values()]
    if not workers or (path := env_file(wired.variables, directory)) is None:
        return
    wired.used.add(ENV_FILE)
    if app_env.read(path):  # Swarm takes no empty secret
        wired.stack["secrets"][ENV_FILE_KEY] = {"file": str(path)}
        for service in workers:
            service["environment"][table.WORKER_ENV_FILE.name] = _mount_for_root(service, ENV_FILE_KEY)


def mount_secrets(wired: Wiring, directory: Path) -> None:
    """Mount each file in the directory WORKER_SECRETS into the workers, for root alone. Raises ConfigurationError."""
    workers = _workers(wired.stack)
    if not workers or not wired.variables.get(SECRETS):
        return
    wired.used.add(SECRETS)
    secrets_directory = directory / wired.variables[SECRETS]
    for name in _secret_names(secrets_directory):
        wired.stack["secrets"][KEY_PREFIX + name] = {"file": str(secrets_directory / name)}
        for service in workers.values():
            mount = {"source": KEY_PREFIX + name, "target": TARGET_PREFIX + name, "mode": 0o400}
            service["secrets"] = [*service.get("secrets", ()), mount]


def mounted_secrets(stack: Stack) -> set[str]:
    """Return the names of the task secrets that any worker has, including those that the stack files mount."""
    mounts = (mount for service in _workers(stack).values() for mount in service.get("secrets", ()))
    targets = (
        str(mount.get("target", "")).removeprefix("/run/secrets/") for mount in mounts if isinstance(mount, dict)
    )
    return {target.removeprefix(TARGET_PREFIX) for target in targets if target.startswith(TARGET_PREFIX)}


def _secret_names(directory: Path) -> list[str]:
    """Return the names of the task secrets in a directory. Raises ConfigurationError if any cannot be deployed."""
    if not directory.is_dir():
        raise ConfigurationError(
            f"{SECRETS}: there is no directory {printable(str(directory), 400)}, and without it the workers would lose "
            "their secrets. Copy it from the manager that deployed them"
        )
    names_by_variable: dict[str, str] = {}
    for name, content in app_files.secrets(directory).items():
        file = printable(str(directory / name), 400)
        if not SECRET.fullmatch(name):
            raise ConfigurationError(f"{file} cannot name a secret; give it a name like api_key, or remove it")
        if not 0 < len(content) < BYTES_MAX["secrets"]:
            raise ConfigurationError(f"{file} has {len(content)} bytes; Swarm takes secrets of 1 byte to 500 KiB")
        if (other := names_by_variable.setdefault(variable_of(name), name)) != name:
            raise ConfigurationError(f"{file} and {other} would both be ${variable_of(name)}; rename one")
    return list(names_by_variable.values())


def _workers_of_app(stack: Stack) -> list[dict[str, Any]]:
    return [service for service in _workers(stack).values() if service["environment"].get(table.WORKER_APP.name)]


def _workers(stack: Stack) -> dict[str, dict[str, Any]]:
    return {name: service for name, service in stack["services"].items() if role(service) == WORKER_ROLE}
