"""The stack as its files and `.env` describe it: variables, names of secrets and configs, services."""

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Any
from urllib.parse import quote

from rmqcluster.base.commands import INIT
from rmqcluster.base.config import parse, table
from rmqcluster.base.config.accounts import ACCOUNTS, accounts_in
from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.files import read_bytes
from rmqcluster.base.config.settings import Rights, Secret, Setting
from rmqcluster.broker.conf import plugins
from rmqcluster.broker.conf.haproxy import ProxySetup
from rmqcluster.broker.conf.operator_conf import ConfSetting, written_in
from rmqcluster.broker.conf.plugin_listeners import STREAM
from rmqcluster.broker.definitions import task_topology
from rmqcluster.deploy.rollout.tls import TlsStage, parse_stage
from rmqcluster.deploy.swarm.compose import members, normal_form, stack_contents, stack_file, stack_rules
from rmqcluster.deploy.swarm.compose.interpolation import filled_from, is_secret
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.compose.stack_file import brokers as brokers
from rmqcluster.deploy.swarm.compose.stack_label import slow_hash
from rmqcluster.deploy.swarm.facts import (
    BROKER_ROLE,
    DEFAULT_SIZE,
    MEMBERS,
    POSTGRES_ROLE,
    REDIS_ROLE,
    ROLE_LABEL,
    SIZES,
)
from rmqcluster.deploy.swarm.project import (
    environment,
    protocol_wiring,
    proxy_wiring,
    tls_wiring,
    unused_settings,
    volume_lock,
    worker_wiring,
)
from rmqcluster.deploy.swarm.project.tls_stages import TlsSetup
from rmqcluster.deploy.swarm.project.wiring import APP_PASS, Wiring, given, vhost_owner
from rmqcluster.errors import ConfigurationError

COMPOSE, PUBLISH, TASKS, EXAMPLE = "compose.yml", "compose.publish.yml", "compose.tasks.yml", ".env.example"
REDIS_ADMIN = "REDIS_ADMIN_PASS"
ON_ANY_MANAGER = "node.role == manager"
SINGLE_HOST_PLACEMENTS = dict.fromkeys(
    (
        *(f"{name.upper()}_PLACEMENT" for name in (*MEMBERS, "postgres")),
        *("WORKER_SMALL_PLACEMENT", "WORKER_MEDIUM_PLACEMENT", "WORKER_LARGE_PLACEMENT"),
    ),
    ON_ANY_MANAGER,
)
SECRET_MIN = 6  # characters; what is shorter, as in USE_TOKEN=1, is part of too much other text
STREAM_PLUGINS = {"rabbitmq_stream", "rabbitmq_stream_management"}  # unused here, but a release offered it


@dataclass(frozen=True, slots=True)
class Project:
    """One checkout with its variables: the environment first, then `.env`.

    Properties and methods raise ConfigurationError for a setting or a file that is not valid.
    """

    directory: Path
    variables: Mapping[str, str]
    warnings: tuple[str, ...] = ()
    tls: TlsSetup | None = None  # depends on what is deployed: see `tls.settled`

    @property
    def stack(self) -> str:
        return self.variables.get("STACK") or "fog"

    @property
    def network(self) -> str:
        return self.variables.get("NETWORK") or self.variables.get("FOG_NETWORK") or "fog-network"

    @property
    def vhost(self) -> str:
        """The shared one, of the shipped topology and of tasks."""
        named = None if vhost_owner(self.variables) else self.variables.get(table.VHOST.name)
        return named or str(table.VHOST.default)

    @property
    def size(self) -> int:
        """RMQCLUSTER_SIZE, else as many members as `compose.yml` names."""
        size = given(self.variables, table.SIZE.name, _size)
        path = self.directory / COMPOSE
        if size is None and path.exists():
            size = len(members.named(stack_file.read(path)))
            if size and size not in SIZES:
                raise ConfigurationError(f"{path} names {size} members. Set RMQCLUSTER_SIZE in .env to 1, 3, 5 or 7")
        return size or DEFAULT_SIZE

    @property
    def is_single_host(self) -> bool:
        return bool(given(self.variables, "SINGLE_HOST", parse.boolean))

    @property
    def is_published(self) -> bool:
        """With more than the consoles on the ports of the hosts?"""
        return bool(given(self.variables, "PUBLISH", parse.boolean))

    @property
    def has_tasks(self) -> bool:
        """With schedulers and workers?"""
        return bool(given(self.variables, "TASKS", parse.boolean))

    @property
    def has_proxy(self) -> bool:
        """With HAProxy on every host?"""
        if environment.is_web_proxy(self.variables.get(environment.PROXY_SWITCH, "")):
            return False
        return bool(given(self.variables, environment.PROXY_SWITCH, parse.boolean))

    @property
    def wanted_tls(self) -> TlsStage:
        found: TlsStage = given(self.variables, "TLS", parse_stage, TlsStage.OFF)
        return found

    @property
    def uses_tls(self) -> bool:
        """Are clients meant to use the TLS ports?"""
        return self.wanted_tls is not TlsStage.OFF

    @property
    def has_redis(self) -> bool:
        """Does the stack run a Redis of its own?"""
        return REDIS_ROLE in map(stack_file.role, self._wired().stack["services"].values())

    @property
    def has_postgres(self) -> bool:
        """Does the stack run a PostgreSQL of its own?"""
        return POSTGRES_ROLE in map(stack_file.role, self._wired().stack["services"].values())

    def having(self, more: Mapping[str, str]) -> "Project":
        return replace(self, variables={**self.variables, **more})

    def without_secrets(self) -> list[str]:
        """Secrets of the stack that have no value."""
        return [name for name in self.secret_variables().values() if not self.variables.get(name)]

    def lacks_application_role(self) -> bool:
        """An older `.env` has no password for it; `up` does without, since no service of ours needs one."""
        return self.has_tasks and not self.variables.get(APP_PASS) and self.has_postgres

    def secret_variables(self) -> dict[str, str]:
        """Key in the stack -> the variable with its value, for the secrets that are made from `.env`."""
        return self._wired().secrets

    def secrets(self) -> dict[str, str]:
        """Name in Swarm -> value, for those made from `.env`. `docker stack deploy` makes those from files."""
        wired = self._wired()
        return {wired.stack["secrets"][key]["name"]: self.variables[name] for key, name in wired.secrets.items()}

    def secret_values(self) -> set[str]:
        """What must never be shown."""
        named = set(self.secret_variables().values())
        values = {name: text for name, text in self.variables.items() if name != worker_wiring.SECRETS}  # a path
        likely = {text for name, text in values.items() if len(text) >= SECRET_MIN and is_secret(name, text)}
        return likely | {self.variables[name] for name in named if self.variables.get(name)}

    def private_files(self) -> list[Path]:
        """Those that the stack's files name as a secret or as an `env_file`."""
        stack, _ = self._merged(self._files(), self.size, [])
        listed = [one.get("path", "") for service in stack["services"].values() for one in service.get("env_file", ())]
        secrets = [one.get("file") for one in stack["secrets"].values()]
        return [self.directory / name for name in (*listed, *secrets) if name]

    def render(self, members: int | None = None) -> Stack:
        """The stack in its normal form, with `members` brokers, by default `size`. Each expects `size` members."""
        return self._rendered(members).stack

    def members_file(self, stack: Stack, setting: Setting[Path], member: str = "") -> Path | None:
        """The file here that a member, by default the first, has at the path of this setting; None without one."""
        service = stack["services"][member or brokers(stack)[0]]
        target = PurePosixPath(service["environment"].get(setting.name) or str(setting.default))
        for one in service.get("configs", ()):
            if isinstance(one, dict) and PurePosixPath("/", one.get("target", "")) == target:
                file = stack["configs"].get(one["source"], {}).get("file")
                return self.directory / file if file else None
        return None

    def proxy_setup(self) -> ProxySetup:
        """Describe the proxy as it runs once TLS is as wanted."""
        return self._proxy_setup(self._wired().stack, self.wanted_tls)

    def _proxy_setup(self, stack: Stack, stage: TlsStage) -> ProxySetup:
        first = MEMBERS[0]
        file = self.members_file(stack, table.ENABLED_PLUGINS, first)
        enabled = plugins.listed(file) if file else {}
        conf = self._broker_settings(stack, first)
        return proxy_wiring.setup(self.size, stage, stack["services"][first]["environment"], enabled, conf)

    def _wire_proxy(self, wired: Wiring) -> None:
        # Warnings about unused ports are made before the stage is known.
        setup = self._proxy_setup(wired.stack, self.tls.stage if self.tls else self.wanted_tls)
        has_protocols = bool(given(self.variables, protocol_wiring.SETTING, parse.boolean))
        published = proxy_wiring.host_ports(wired, setup, has_amqp=self.is_published, has_protocols=has_protocols)
        proxy_wiring.wire(wired, setup, published)

    def _rendered(self, count: int | None) -> Wiring:
        wired = self._wired(count)
        stack = wired.stack
        of_tasks = [one for one in stack["services"].values() if stack_file.role(one) in ("scheduler", "worker")]
        wanted = {key for one in of_tasks for key in stack_file.sources(one, "secrets") if key.startswith("mq_")}
        if missing := sorted(one.upper() for one in wanted - stack["secrets"].keys()):
            raise ConfigurationError(
                f"TASKS=1 needs accounts for scheduler and workers, and .env has no {', '.join(missing)}. "
                f"Set TASKS=no; or take their lines from {EXAMPLE}, then type {INIT}"
            )
        worker_wiring.mount_secrets(wired, self.directory)
        worker_wiring.mount_env_file(wired, self.directory)
        given(self.variables, "TLS", parse_stage)
        if self.tls:
            tls_wiring.wire(wired, self.tls)
        volume_lock.wire(wired)
        if problems := list(stack_rules.problems(stack, self.stack)):
            raise ConfigurationError("\n".join(f"{self.directory / COMPOSE}: {one}" for one in problems))
        stack_contents.name_all(stack, self.directory, self.stack)
        for name in brokers(stack) if self.has_tasks else ():
            # Only where it is needed, so that switching TASKS restarts no broker with the shipped definitions.
            file = self.members_file(stack, table.DEFINITIONS, name)
            if file and task_topology.is_missing(file, self.vhost):
                stack["services"][name]["environment"][table.TASKS.name] = "true"
        self._wire_protocols(wired)
        if self.has_proxy and brokers(stack):
            self._wire_proxy(wired)
        return wired

    def _wire_protocols(self, wired: Wiring) -> None:
        publishes_all = given(self.variables, protocol_wiring.SETTING, parse.boolean)
        stage = self.tls.stage if self.tls else TlsStage.OFF
        names = [name for name in brokers(wired.stack) if name in MEMBERS]
        for name in names if publishes_all or self.is_published else ():
            file = self.members_file(wired.stack, table.ENABLED_PLUGINS, name)
            enabled = plugins.listed(file) if file else {}
            if STREAM.runs(enabled):
                wired.streams([name])
            if publishes_all:
                protocol_wiring.publish(wired, name, enabled, stage, self.wanted_tls)
        if publishes_all and protocol_wiring.SETTING not in wired.used:
            wired.warnings.append(f"{protocol_wiring.SETTING}: not used, enabled_plugins lists no protocol's plugin")
        if stage is TlsStage.ONLY and not publishes_all:
            tls_wiring.close_plain_streams(wired)
        for name in names:
            if self.wanted_tls is TlsStage.ONLY and not publishes_all:
                protocol_wiring.warn_of_unreachable(wired, name, self._broker_settings(wired.stack, name))
            if stage is TlsStage.ONLY:
                protocol_wiring.close_plain(wired, name, self._broker_settings(wired.stack, name))

    def _broker_settings(self, stack: Stack, member: str) -> tuple[ConfSetting, ...]:
        file = self.members_file(stack, table.CONFIG_FILE, member)
        with suppress(ConfigurationError):  # the check of the files reports it
            return written_in(file, read_bytes(file)) if file else ()
        return ()

    def _wired(self, count: int | None = None) -> Wiring:
        """The files together, with what the variables change; the files of configs and secrets may be missing."""
        size = self.size
        count = size if count is None else count
        if not 1 <= count <= len(MEMBERS):
            raise ConfigurationError(f"a stack has 1 to {len(MEMBERS)} members, not {count}")
        files = self._files()
        warnings: list[str] = []
        stack, secrets = self._merged(files, count, warnings)
        if len(brokers(stack)) != count and stack["services"]:
            raise ConfigurationError(
                f"{self.directory / COMPOSE} gives {len(brokers(stack))} members, not {count}. Only rabbitmq1, "
                f"rabbitmq2, … may have the label {ROLE_LABEL}: {BROKER_ROLE}; further members are derived from them"
            )
        for service in stack["services"].values():
            stack_contents.resolve_environment(service, self.directory, self.variables, warnings)
        wired = Wiring(stack, self.stack, self.variables, secrets, warnings)
        wired.accounts(needs_token=self.is_published)  # the status page asks for it
        wired.settings(size)
        wired.notify_ca(self.directory)
        wired.redis()
        wired.postgres(is_wanted=given(self.variables, "POSTGRES", parse.boolean, True))
        wired.application_role()
        worker_wiring.wire(wired)
        wired.without_unused_secrets()
        for key, name in secrets.items():
            one = stack["secrets"][key]
            if not one.get("external"):
                digest = self._hash(name)
                own = stack_contents.hashed_name(one.get("name") or f"{self.stack}_{key}", digest)
                stack["secrets"][key] = {"external": True, "name": own}
        for file in files.values():
            kept = stack_file.part(members.resized(file, count), stack["services"])
            wired.used |= set(re.findall(r"\$\{?(\w+)", repr(kept)))
        return wired

    def _files(self) -> dict[str, Stack]:
        names = [COMPOSE, *([TASKS] if self.has_tasks else []), *([PUBLISH] if self.is_published else [])]
        return {name: stack_file.read(self.directory / name) for name in names}

    def _merged(self, files: Mapping[str, Stack], count: int, warnings: list[str]) -> tuple[Stack, dict[str, str]]:
        """With the secrets that are made from variables."""
        hashes, secrets = self._declared(files)
        variables = {**self.variables, **hashes, "NETWORK": self.network, "FOG_NETWORK": self.network}
        _check_hashes(files, variables)
        if variables.get(worker_wiring.APP) and not variables.get(worker_wiring.IMAGE):
            variables[worker_wiring.IMAGE] = worker_wiring.app_image(variables)
        if self.is_single_host:
            variables |= {name: one for name, one in SINGLE_HOST_PLACEMENTS.items() if not variables.get(name)}
        for name in set(secrets.values()) & variables.keys():
            variables[name] = filled_from(variables[name], [name], is_secret=True)
        stack: Stack = {}
        for name, file in files.items():
            found = members.filled(file, count, variables, str(self.directory / name), warnings)
            if name == PUBLISH:  # it also has ports for services that are not there
                whole = [key for key, one in found["services"].items() if "image" in one]
                found = stack_file.part(found, [*stack["services"], *whole])
            stack = stack_file.merged(stack, found)
        stack["services"] = {name: normal_form.service(one) for name, one in stack["services"].items()}
        for name in members.named(stack):
            stack["services"][name]["deploy"]["labels"][ROLE_LABEL] = BROKER_ROLE
        return stack, secrets

    def _declared(self, files: Mapping[str, Stack]) -> tuple[dict[str, str], dict[str, str]]:
        """The variables HASH_…, and the variable of each secret that is made from one."""
        hashes, secrets = {}, {}
        for kind in ("configs", "secrets"):
            for key, one in _declarations(files, kind).items():
                variable, name = f"HASH_{key.upper()}", str(one.get("name") or "")
                if one.get("file"):
                    hashes[variable] = "unreadable"
                    with suppress(ConfigurationError):  # said later, if the stack needs the file
                        file = stack_file.fill(str(one["file"]), self.variables, COMPOSE)
                        hashes[variable] = stack_contents.file_hash(self.directory, self.stack, kind, file)
                elif kind == "secrets" and (
                    one.get("environment") or variable in name or (name and self.variables.get(key.upper()))
                ):
                    secrets[key] = str(one.get("environment") or key.upper())
                    hashes[variable] = self._hash(secrets[key])
        return hashes, secrets

    def _hash(self, variable: str) -> str:
        return slow_hash(self.stack, self.variables.get(variable, "").encode(errors="surrogateescape"))


def _size(text: str) -> int:
    if text not in map(str, SIZES):
        raise ValueError("1, 3, 5 or 7")
    return int(text)


def _declarations(files: Mapping[str, Stack], kind: str) -> dict[str, dict[str, Any]]:
    """Of files that are not normalised yet; what has another shape is refused when they are."""
    sections = [file[kind] for file in files.values() if isinstance(file.get(kind), dict)]
    return {str(key): one for section in sections for key, one in section.items() if isinstance(one, dict)}


def _check_hashes(files: Mapping[str, Stack], variables: Mapping[str, str]) -> None:
    """Refuses an external secret whose hash would be empty: Swarm would never get a new value of it."""
    for key, secret in _declarations(files, "secrets").items():
        for variable in re.findall(r"\$\{(HASH_\w+):-\}", str(secret.get("name"))):
            if secret.get("external") and variable not in variables:
                raise ConfigurationError(
                    f"the name of the secret {key} has {variable}, which belongs to no secret. "
                    f"Write HASH_{key.upper()} there, and set {key.upper()} in .env"
                )


def dotenv(directory: Path, environ: Mapping[str, str]) -> Path:
    """`.env`, or what ENV_FILE names: one for each stack where there are several."""
    return directory / (environ.get("ENV_FILE") or ".env")


def variables_here(directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """As `find`, but inspecting a running stack needs no `.env`."""
    path = dotenv(directory, environ)
    return environment.read(path, environ) if path.exists() else dict(environ)


def find(directory: Path, environ: Mapping[str, str]) -> Project:
    """The project in `directory`, with warnings about all that has no effect. Raises ConfigurationError without `.env`.

    An older `.env` without a password for Redis' administrator gets one.
    """
    path = dotenv(directory, environ)
    variables, warnings = environment.read_with_warnings(path, environ)
    if not variables.get(REDIS_ADMIN) and (cookie := variables.get("RABBITMQ_ERLANG_COOKIE")):
        variables = {**variables, REDIS_ADMIN: keyed_hash(Secret(cookie), "admin of Redis")}
    found = Project(directory, variables)
    if variables.get("FOG_NETWORK") not in (None, "", found.network):
        warnings.append("FOG_NETWORK: not used, NETWORK is given and wins")
    with suppress(ConfigurationError):  # `render` raises it for those who need the stack
        wired = found._rendered(None)
        written = {name: variables.get(name, "") for name in environment.read(path, {})}
        warnings += wired.warnings
        warnings += unused_settings.warnings(
            written, wired.used, wired.stack, is_published=found.is_published, uses_tls=found.uses_tls
        )
    return replace(found, warnings=tuple(dict.fromkeys(warnings)))


def application_login(project: Project) -> tuple[str, str]:
    """Of the first application's account, else the administrator's: its name, and the variable with its password."""
    names = [name for name, text in project.variables.items() if text]
    users = [one for one in accounts_in(names) if one.rights is Rights.APPLICATION] or [ACCOUNTS[0]]
    return project.variables.get(users[0].user.name) or "admin", users[0].password.name


def shell_reading(project: Project, dotenv: Path, variable: str) -> str | None:
    """What a shell replaces with the variable's value; None unless `.env` has it in a form that a URL can take."""
    value = project.variables.get(variable)
    if value and dotenv.is_file():
        lines = [line for line in read_bytes(dotenv).split(b"\n") if line.startswith(f"{variable}=".encode())]
        if lines != [f"{variable}={quote(value, safe='')}".encode()] or value != quote(value, safe=""):
            return None
    return f"$(sed -n s/^{variable}=//p {shlex.quote(str(dotenv))})"


def amqp_url(project: Project, dotenv: Path, place: str) -> str:
    """The whole URL of the `application_login`, in its own virtual host if it has one.

    A shell fills in the password, or its name stands in its place.
    """
    name, variable = application_login(project)
    password = shell_reading(project, dotenv, variable) or f"<{variable}, percent-encoded>"
    scheme = "amqps" if project.uses_tls else "amqp"
    vhost = project.variables.get(f"{variable.removesuffix('_PASS')}_VHOST") or project.vhost
    return f"{scheme}://{quote(name, safe='')}:{password}@{place}/{quote(vhost, safe='')}"
