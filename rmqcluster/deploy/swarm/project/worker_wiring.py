"""What `.env` gives the workers: the user's functions, their variables and secrets, and time to drain.

It needs nothing new of the stack's files, so that those of any release follow it.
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

APP, APP_FROM, SECRETS, DRAIN = "WORKER_APP", "WORKER_APP_FROM", "WORKER_SECRETS", "WORKER_DRAIN"
IMAGE, ENV_FILE = "WORKER_IMAGE", "WORKER_ENV_FILE"
ENV_FILE_KEY = ENV_FILE.lower()  # of its secret in the stack
DRAIN_SECONDS = 3600.0
LAST_SECONDS = 30  # between the end of a drain and SIGKILL: to stop tasks, and to give them back
KEY_PREFIX, TARGET_PREFIX = "tasks.", "tasks/"  # of a task secret in the stack, and below /run/secrets
_HOST = '{{printf "%.48s" .Node.Hostname}}'  # the kernel takes 64 characters in all
_DATABASE_URL = re.compile(
    r"postgres(?:ql)?://(?:[^/@]*@)?(?P<hosts>[^/?@]+)(?P<name>/[^?@]+)(?:\?(?P<options>[^@]*))?"
)
# The others may be the scheduler's login.
_SHARED_OPTIONS = ("host", "hostaddr", "port", "sslmode", "sslrootcert", "target_session_attrs")


def app_image(variables: Mapping[str, str]) -> str:
    """The workers' image with the user's code. Stacks on one host may have different code."""
    return f"rmqcluster-app:{variables.get('STACK') or 'fog'}"


def wire(wired: Wiring) -> None:
    """Changes the stack in place. Files from before draining keep their 8 s until `.env` asks for more or for an app.

    Raises ConfigurationError.
    """
    workers, variables = _workers(wired.stack), wired.variables
    if not workers:
        return
    wired.used |= {DRAIN, *((APP, APP_FROM) if variables.get(APP) else ())}
    seconds = given(variables, DRAIN, table.WORKER_DRAIN.parse, DRAIN_SECONDS)
    schedulers = (one["environment"] for one in wired.stack["services"].values() if role(one) == SCHEDULER_ROLE)
    account = next((one.get(table.CLIENT_USER.name) for one in schedulers), None)
    for name, service in workers.items():
        environment = service["environment"]
        if variables.get(DRAIN) or variables.get(APP) or environment.get(table.WORKER_DRAIN.name):
            _drain(name, service, seconds)
        if account not in (None, table.SCHEDULER_USER.default):
            environment.setdefault(table.SCHEDULER_USER.name, account)
    if modules := given(variables, APP, parse.modules):
        _app(workers, modules, variables.get(IMAGE) or app_image(variables))
        _let_tasks_submit(wired)


def _drain(name: str, service: dict[str, Any], default: float) -> None:
    environment, deploy = service["environment"], service["deploy"]
    own = given({name: str(environment.get(table.WORKER_DRAIN.name) or "")}, name, table.WORKER_DRAIN.parse)
    seconds = math.ceil(default if own is None else own)
    environment[table.WORKER_DRAIN.name] = str(seconds)
    service["stop_grace_period"] = f"{seconds + LAST_SECONDS}s"
    service.setdefault("hostname", f"{name[:15]}.{_HOST}")
    is_exclusive = service.get("ports") or deploy.get("placement", {}).get("max_replicas_per_node")
    if own is None and not is_exclusive:  # the file's order is from a time when workers stopped within seconds
        deploy["update_config"] = {**deploy.get("update_config", {}), "order": "start-first"}


def _app(workers: dict[str, dict[str, Any]], modules: tuple[str, ...], image: str) -> None:
    """A worker with an image of the file's own choice does not have the code."""
    names = [name for name, one in workers.items() if one.get("image") == image]
    if not names:
        raise ConfigurationError(
            f"{APP}: compose.tasks.yml names the workers' image itself. Write `image: ${{{IMAGE}}}` there, and "
            f"set {IMAGE} in .env to that image: the code is added to it"
        )
    for name in names:
        workers[name]["environment"][table.WORKER_APP.name] = ",".join(modules)


def _let_tasks_submit(wired: Wiring) -> None:
    """As the applications' role, in the schedulers' database."""
    schedulers = [one["environment"] for one in wired.stack["services"].values() if role(one) == SCHEDULER_ROLE]
    if not (schedulers and wired.variables.get(APP_PASS) and (place := _database(schedulers[0], wired.variables))):
        return
    user = quote(str(schedulers[0].get(table.POSTGRES_APP_USER.name) or table.POSTGRES_APP_USER.default), safe="")
    for service in _workers_of_app(wired.stack):
        environment = service["environment"]
        environment.setdefault(table.WORKER_DATABASE.name, f"postgresql://{user}@{place}")
        if environment.keys().isdisjoint(table.POSTGRES_APP_PASSWORD.names):
            environment[f"{table.POSTGRES_APP_PASSWORD.name}_FILE"] = _mount_for_root(service, APP_PASS.lower())


def _database(scheduler: Mapping[str, Any], variables: Mapping[str, str]) -> str | None:
    """The part of its URL after the login; None if that cannot be told."""
    if any(map(scheduler.get, table.DATABASE_URL.names)):
        if not (url := _DATABASE_URL.fullmatch(variables.get(table.DATABASE_URL.name, ""))):
            return None
        options = [pair for pair in (url["options"] or "").split("&") if pair.partition("=")[0] in _SHARED_OPTIONS]
        return f"{url['hosts']}{url['name']}?{'&'.join(options)}".removesuffix("?")
    parts = (table.POSTGRES_HOST, table.POSTGRES_PORT, table.POSTGRES_DB)
    host, port, name = (str(scheduler.get(part.name) or part.default) for part in parts)
    host = f"[{host.strip('[]')}]" if ":" in host else host
    return f"{host}:{port}/{quote(name, safe='')}"


def _mount_for_root(service: dict[str, Any], key: str) -> str:
    """Its path. A mount that the stack's files have already stays as it is."""
    for mount in service.get("secrets", ()):
        if key == (mount["source"] if isinstance(mount, dict) else mount):
            return str(Path("/run/secrets", mount.get("target") or key if isinstance(mount, dict) else key))
    service["secrets"] = [*service.get("secrets", ()), {"source": key, "target": key, "mode": 0o400}]
    return f"/run/secrets/{key}"


def env_file(variables: Mapping[str, str], directory: Path) -> Path | None:
    """The file of `--env-file`, if the stack has one. Raises ConfigurationError."""
    if not variables.get(ENV_FILE):
        return None
    if not (path := directory / variables[ENV_FILE]).exists():
        raise ConfigurationError(
            f"{ENV_FILE}: there is no file {printable(str(path), 400)}, and without it the workers would lose their "
            "variables. Copy it from the manager that deployed them"
        )
    return path


def mount_env_file(wired: Wiring, directory: Path) -> None:
    """As a secret, whose name changes with its content. Raises ConfigurationError."""
    workers = _workers_of_app(wired.stack) if wired.variables.get(APP) else [*_workers(wired.stack).values()]
    if not workers or (path := env_file(wired.variables, directory)) is None:
        return
    wired.used.add(ENV_FILE)
    if app_env.read(path):  # Swarm takes no empty secret
        wired.stack["secrets"][ENV_FILE_KEY] = {"file": str(path)}
        for service in workers:
            service["environment"][table.WORKER_ENV_FILE.name] = _mount_for_root(service, ENV_FILE_KEY)


def mount_secrets(wired: Wiring, directory: Path) -> None:
    """Each file of WORKER_SECRETS, for root alone. Raises ConfigurationError."""
    workers = _workers(wired.stack)
    if not workers or not wired.variables.get(SECRETS):
        return
    wired.used.add(SECRETS)
    place = directory / wired.variables[SECRETS]
    for name in _secret_names(place):
        wired.stack["secrets"][KEY_PREFIX + name] = {"file": str(place / name)}
        for service in workers.values():
            mount = {"source": KEY_PREFIX + name, "target": TARGET_PREFIX + name, "mode": 0o400}
            service["secrets"] = [*service.get("secrets", ()), mount]


def mounted_secrets(stack: Stack) -> set[str]:
    """The task secrets that some worker has, including those that the stack's files mount themselves."""
    mounts = (one for service in _workers(stack).values() for one in service.get("secrets", ()))
    targets = (str(one.get("target", "")).removeprefix("/run/secrets/") for one in mounts if isinstance(one, dict))
    return {one.removeprefix(TARGET_PREFIX) for one in targets if one.startswith(TARGET_PREFIX)}


def _secret_names(place: Path) -> list[str]:
    if not place.is_dir():
        raise ConfigurationError(
            f"{SECRETS}: there is no directory {printable(str(place), 400)}, and without it the workers would lose "
            "their secrets. Copy it from the manager that deployed them"
        )
    named: dict[str, str] = {}
    for name, content in app_files.secrets(place).items():
        file = printable(str(place / name), 400)
        if not SECRET.fullmatch(name):
            raise ConfigurationError(f"{file} cannot name a secret; give it a name like api_key, or remove it")
        if not 0 < len(content) < BYTES_MAX["secrets"]:
            raise ConfigurationError(f"{file} has {len(content)} bytes; Swarm takes secrets of 1 byte to 500 KiB")
        if (other := named.setdefault(variable_of(name), name)) != name:
            raise ConfigurationError(f"{file} and {other} would both be ${variable_of(name)}; rename one")
    return list(named.values())


def _workers_of_app(stack: Stack) -> list[dict[str, Any]]:
    return [service for service in _workers(stack).values() if service["environment"].get(table.WORKER_APP.name)]


def _workers(stack: Stack) -> dict[str, dict[str, Any]]:
    return {name: one for name, one in stack["services"].items() if role(one) == WORKER_ROLE}
