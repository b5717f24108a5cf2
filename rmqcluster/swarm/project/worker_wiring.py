"""What `.env` gives the workers: the user's functions, their secrets, and time to drain.

It needs nothing new of the stack's files, so that those of any release follow it.
"""

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmqcluster.config import app_files, parse, table
from rmqcluster.errors import ConfigurationError
from rmqcluster.protocol.functions import SECRET, variable_of
from rmqcluster.swarm.compose.stack_contents import BYTES_MAX
from rmqcluster.swarm.compose.stack_file import Stack, role
from rmqcluster.swarm.facts import SCHEDULER_ROLE, WORKER_ROLE
from rmqcluster.swarm.project.wiring import Wiring, given
from rmqcluster.text import printable

APP, APP_FROM, SECRETS, DRAIN = "WORKER_APP", "WORKER_APP_FROM", "WORKER_SECRETS", "WORKER_DRAIN"
IMAGE = "WORKER_IMAGE"
DRAIN_SECONDS = 3600.0
LAST_SECONDS = 30  # between the end of a drain and SIGKILL: to stop tasks, and to give them back
KEY_PREFIX, TARGET_PREFIX = "tasks.", "tasks/"  # of a task secret in the stack, and below /run/secrets
_HOST = '{{printf "%.48s" .Node.Hostname}}'  # the kernel takes 64 characters in all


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


def _workers(stack: Stack) -> dict[str, dict[str, Any]]:
    return {name: one for name, one in stack["services"].items() if role(one) == WORKER_ROLE}
