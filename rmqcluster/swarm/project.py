"""The stack as its files and `.env` describe it: variables, names of secrets and configs, services."""

import functools
import hashlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

from rmqcluster.config.accounts import ACCOUNTS, accounts_in, general
from rmqcluster.config.derived import keyed_hash
from rmqcluster.config.settings import Rights, Secret
from rmqcluster.config.table import HTTP_TOKEN, SIZE
from rmqcluster.errors import ConfigurationError
from rmqcluster.swarm import environment, members, stack_file
from rmqcluster.swarm.facts import BROKER_ROLE, DEFAULT_SIZE, MEMBERS, ROLE_LABEL, SIZES

COMPOSE, PUBLISH, TASKS, EXAMPLE = "compose.yml", "compose.publish.yml", "compose.tasks.yml", ".env.example"
HASH_DIGITS = 12
REDIS_ADMIN = "REDIS_ADMIN_PASS"
YES = ("1", "yes", "true")
ON_ANY_MANAGER = "node.role == manager"
SINGLE_HOST_PLACEMENTS = dict.fromkeys(
    (
        *(f"{name.upper()}_PLACEMENT" for name in (*MEMBERS, "postgres")),
        *("WORKER_SMALL_PLACEMENT", "WORKER_MEDIUM_PLACEMENT", "WORKER_LARGE_PLACEMENT"),
    ),
    ON_ANY_MANAGER,
)


@dataclass(frozen=True, slots=True)
class Project:
    """One checkout with its variables: the environment first, then `.env`."""

    directory: Path
    variables: Mapping[str, str]
    warnings: tuple[str, ...] = ()

    @property
    def stack(self) -> str:
        return self.variables.get("STACK") or "fog"

    @property
    def network(self) -> str:
        return self.variables.get("FOG_NETWORK") or "fog-network"

    @property
    def size(self) -> int:
        """RMQCLUSTER_SIZE, else as many members as `compose.yml` names. Raises ConfigurationError."""
        given = self.variables.get(SIZE.name, "").strip()
        if not given:
            path = self.directory / COMPOSE
            count = len(members.named(stack_file.read(path))) if path.exists() else 0
            if count and count not in SIZES:
                raise ConfigurationError(f"{path} names {count} members. Set {SIZE.name} in .env to 1, 3, 5 or 7")
            return count or DEFAULT_SIZE
        if given not in map(str, SIZES):
            raise ConfigurationError(f"{SIZE.name}: {given[:40]!r} is not allowed on Swarm; give 1, 3, 5 or 7")
        return int(given)

    @property
    def is_single_host(self) -> bool:
        return self.variables.get("SINGLE_HOST", "").lower() in YES

    @property
    def is_published(self) -> bool:
        """With more than the consoles on the ports of the hosts?"""
        return self.variables.get("PUBLISH", "").lower() in YES

    @property
    def has_tasks(self) -> bool:
        """With schedulers and workers?"""
        return self.variables.get("TASKS", "").lower() in YES

    def having(self, more: Mapping[str, str]) -> "Project":
        return replace(self, variables={**self.variables, **more})

    def without_secrets(self) -> list[str]:
        """Secrets of the stack that have no value."""
        return [name.upper() for name in self._declared("secrets") if not self.variables.get(name.upper())]

    def secrets(self) -> dict[str, str]:
        """Name in Swarm -> value."""
        hashes = self._hashes()
        declared = {key: str(one["name"]) for key, one in self._declared("secrets").items()}
        return {
            stack_file.fill(name, {**self.variables, **hashes}, COMPOSE): self.variables[key.upper()]
            for key, name in declared.items()
        }

    def render(self, members: int | None = None) -> stack_file.Stack:
        """The stack with all variables filled in, and `members` brokers, by default `size`. Raises ConfigurationError.

        Each of them expects `size` members.
        """
        size = self.size
        count = size if members is None else members
        if not 1 <= count <= len(MEMBERS):
            raise ConfigurationError(f"a stack has 1 to {len(MEMBERS)} members, not {count}")
        variables = {**(SINGLE_HOST_PLACEMENTS if self.is_single_host else {}), **self.variables, **self._hashes()}
        stack = _sized(self._described(), count, variables, str(self.directory / COMPOSE))
        if self.has_tasks:
            stack = stack_file.merged(stack, stack_file.load(self.directory / TASKS, variables))
            named = [one for service in stack["services"].values() for one in service.get("secrets", ())]
            wanted = {one["source"] if isinstance(one, dict) else one for one in named}
            if missing := sorted(one.upper() for one in wanted - stack["secrets"].keys()):
                raise ConfigurationError(
                    f"TASKS=1 needs accounts for scheduler and workers, and .env has no {', '.join(missing)}. "
                    f"Take their lines from {EXAMPLE}, then type make env; or set TASKS=no"
                )
        if self.is_published:
            path = self.directory / PUBLISH
            stack = stack_file.merged(stack, _sized(stack_file.read(path), count, variables, str(path)))
        for name in brokers(stack):
            stack["services"][name]["environment"][SIZE.name] = str(size)
        return stack

    def _hashes(self) -> dict[str, str]:
        found = {}
        for key, one in self._declared("configs").items():
            found[f"HASH_{key.upper()}"] = hashlib.sha256(self._read(str(one["file"]))).hexdigest()[:HASH_DIGITS]
        for key in self._declared("secrets"):
            found[f"HASH_{key.upper()}"] = _slow_hash(self.stack, self.variables.get(key.upper(), ""))
        return found

    def _declared(self, what: str) -> dict[str, Any]:
        return dict(self._described().get(what) or {})

    def _described(self) -> stack_file.Stack:
        """`compose.yml` as it stands, with the accounts that the variables name, and the token of HTTP if there is one.

        What is published needs it: the status page asks for it.
        """
        given = [name for name, x in self.variables.items() if x]
        needed = [HTTP_TOKEN.name] if self.is_published else []
        return with_given_secrets(stack_file.read(self.directory / COMPOSE), [*given, *needed])

    def _read(self, name: str) -> bytes:
        try:
            return (self.directory / name).read_bytes()
        except OSError as error:
            raise ConfigurationError(f"{name}, which {COMPOSE} names, cannot be read: {error}") from error


def _sized(stack: stack_file.Stack, count: int, variables: Mapping[str, str], where: str) -> stack_file.Stack:
    there = members.named(stack)
    inherited = members.inherited_ports(variables, there)
    filled = stack_file.filled(members.resized(stack, count), {**variables, **inherited}, where)
    return members.with_own_ports(filled, there, variables)


def dotenv(directory: Path, environ: Mapping[str, str]) -> Path:
    """`.env`, or what ENV_FILE names: one for each stack where there are several."""
    return directory / (environ.get("ENV_FILE") or ".env")


def variables_here(directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """As `find`, but inspecting a running stack needs no `.env`."""
    path = dotenv(directory, environ)
    return environment.read(path, environ) if path.exists() else dict(environ)


def find(directory: Path, environ: Mapping[str, str]) -> Project:
    """The project in `directory`. Raises ConfigurationError when its files or its `.env` are missing.

    An older `.env` without a password for Redis' administrator gets one.
    """
    variables, warnings = environment.read_with_warnings(dotenv(directory, environ), environ)
    if not variables.get(REDIS_ADMIN) and (cookie := variables.get("RABBITMQ_ERLANG_COOKIE")):
        variables = {**variables, REDIS_ADMIN: keyed_hash(Secret(cookie), "admin of Redis")}
    return Project(directory, variables, tuple(warnings))


def with_given_secrets(stack: stack_file.Stack, names: Collection[str]) -> stack_file.Stack:
    """The stack, before variables are filled in, with the secrets that it has only if the variables `names` have them.

    These are the password of each account to which one of them belongs, whose name and own virtual host the members
    get as well, and the token for requests over HTTP.
    """
    services, secrets = dict(stack["services"]), dict(stack.get("secrets") or {})
    wanted = {}
    for one in accounts_in(names):
        default = f":-worker{general(one.user.name)[1]}" if one.rights is Rights.WORKER else ""
        wanted[one.password.name] = {one.user.name: f"${{{one.user.name}{default}}}"}
        if one.vhost and one.vhost.name in names:
            wanted[one.password.name][one.vhost.name] = f"${{{one.vhost.name}}}"
    if HTTP_TOKEN.name in names:
        wanted[HTTP_TOKEN.name] = {}
    for secret, beside in wanted.items():
        key = secret.lower()
        if key in secrets:
            continue
        secrets[key] = {"external": True, "name": f"${{STACK:-fog}}_{key}_${{HASH_{secret}:?make sets it}}"}
        more = {**beside, f"{secret}_FILE": f"/run/secrets/{key}"}
        for name in brokers(stack):
            mine = services[name]
            environment = {**mine["environment"], **more}
            services[name] = {**mine, "environment": environment, "secrets": [*mine["secrets"], key]}
    return {**stack, "services": services, "secrets": secrets}


def amqp_url(project: Project, dotenv: Path, place: str) -> str:
    """The whole URL of the first application's account, else the administrator's; a shell fills in the password."""
    given = [name for name, text in project.variables.items() if text]
    users = [one for one in accounts_in(given) if one.rights is Rights.APPLICATION] or [ACCOUNTS[0]]
    name, password = project.variables.get(users[0].user.name) or "admin", users[0].password.name
    return f"amqp://{quote(name, safe='')}:$(sed -n s/^{password}=//p {dotenv})@{place}/%2Ffog"


def brokers(stack: stack_file.Stack) -> list[str]:
    """The services that are members of the cluster, in order."""
    services: dict[str, Any] = stack["services"]
    roles = {name: one.get("deploy", {}).get("labels", {}).get(ROLE_LABEL) for name, one in services.items()}
    return sorted(name for name, role in roles.items() if role == BROKER_ROLE)


@functools.lru_cache(maxsize=64)
def _slow_hash(stack: str, value: str) -> str:
    """Part of a public name: too slow to guess a weak password from it."""
    return hashlib.scrypt(value.encode(), salt=f"rmqcluster {stack}".encode(), n=2**14, r=8, p=1).hex()[:HASH_DIGITS]
