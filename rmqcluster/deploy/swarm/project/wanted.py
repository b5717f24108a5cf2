"""Builds the *wanted* stack, which `up` compares with the running one, from the stack files and `.env`.

A `Project` is the directory with those files, together with its variables. To *render* it is to merge the files, fill
in the variables, apply the *wiring* (the changes that `.env` makes beyond its variables: see `wiring`), and give
secrets and configs their names in Swarm. Those names contain a hash of the content, because Swarm cannot change a
secret or config.

A *key* is the name under which the stack file declares a secret or config.
"""

import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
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
from rmqcluster.deploy.backups import service_setup
from rmqcluster.deploy.backups.cluster_files import RESTORE_MARK, SERVER_ADDRESSES, STANDBY_MARK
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
    backup_wiring,
    environment,
    protocol_wiring,
    proxy_wiring,
    publishing,
    tls_wiring,
    unused_settings,
    volume_lock,
    wiring,
    worker_wiring,
)
from rmqcluster.deploy.swarm.project.backup_wiring import StackBackups
from rmqcluster.deploy.swarm.project.tls_stages import TlsSetup
from rmqcluster.deploy.swarm.project.wiring import APP_PASS, Wiring, given, vhost_owner
from rmqcluster.errors import ConfigurationError

COMPOSE = "compose.yml"
PUBLISH = "compose.publish.yml"
TASKS = "compose.tasks.yml"
EXAMPLE = ".env.example"
REDIS_ADMIN = "REDIS_ADMIN_PASS"
ON_ANY_MANAGER = "node.role == manager"
SINGLE_HOST_PLACEMENTS = dict.fromkeys(
    (
        *(f"{name.upper()}_PLACEMENT" for name in (*MEMBERS, "postgres")),
        *("WORKER_SMALL_PLACEMENT", "WORKER_MEDIUM_PLACEMENT", "WORKER_LARGE_PLACEMENT"),
    ),
    ON_ANY_MANAGER,
)
# A variable that only looks like a secret is not hidden if its value has fewer characters, as in USE_TOKEN=1:
# such a value occurs in too much other text.
SECRET_MIN = 6


@dataclass(frozen=True)
class Project:
    """A directory with stack files, and the variables for them, from the environment or else from `.env`.

    Properties and methods raise ConfigurationError for a setting or a file that is not valid.
    """

    directory: Path
    variables: Mapping[str, str]
    warnings: tuple[str, ...] = ()
    tls: TlsSetup | None = None  # depends on what is deployed, so `deploy.tls.settled` fills it in later
    backups: StackBackups | None = None  # likewise, by `deploy.backups.settled`

    @property
    def stack(self) -> str:
        """The stack's name."""
        return self.variables.get("STACK") or "fog"

    @property
    def network(self) -> str:
        """The name of the stack's overlay network."""
        return self.variables.get("NETWORK") or self.variables.get("FOG_NETWORK") or "fog-network"

    @property
    def vhost(self) -> str:
        """The shared virtual host, which holds the shipped topology and that of tasks."""
        configured = None if vhost_owner(self.variables) else self.variables.get(table.VHOST.name)
        return configured or str(table.VHOST.default)

    @property
    def size(self) -> int:
        """The number of members: RMQCLUSTER_SIZE, or else as many as `compose.yml` names, or else DEFAULT_SIZE."""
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
        """Whether PUBLISH is on: the hosts then publish AMQP, streams and the status page."""
        return publishing.is_on(self.variables, publishing.FOR_CLIENTS)

    @property
    def has_tasks(self) -> bool:
        """Whether the stack has schedulers and workers."""
        return bool(given(self.variables, "TASKS", parse.boolean))

    @property
    def has_proxy(self) -> bool:
        """Whether the stack runs HAProxy in front of the members."""
        if environment.is_web_proxy(self.variables.get(environment.PROXY_SWITCH, "")):
            return False
        return bool(given(self.variables, environment.PROXY_SWITCH, parse.boolean))

    @property
    def has_backups(self) -> bool:
        """Whether the stack runs the backup service."""
        return service_setup.is_wanted(self.variables)

    @property
    def wanted_tls(self) -> TlsStage:
        """The stage that the variable TLS asks for. The next deployment may be only a step towards it."""
        stage: TlsStage = given(self.variables, "TLS", parse_stage, TlsStage.OFF)
        return stage

    @property
    def uses_tls(self) -> bool:
        """Whether clients are meant to use the TLS ports."""
        return self.wanted_tls is not TlsStage.OFF

    @property
    def has_redis(self) -> bool:
        """Whether the stack runs a Redis of its own."""
        return REDIS_ROLE in map(stack_file.role, self._outline.stack["services"].values())

    @property
    def has_postgres(self) -> bool:
        """Whether the stack runs a PostgreSQL of its own."""
        return POSTGRES_ROLE in map(stack_file.role, self._outline.stack["services"].values())

    @property
    def application_services(self) -> list[str]:
        """The user's own services. It has none if the cluster's Redis or PostgreSQL is one, which may need others."""
        services = self._outline.stack["services"]
        own = [name for name, service in services.items() if not stack_file.role(service)]
        environments = [self.variables, *(services[name]["environment"] for name in services.keys() - own)]
        addresses = [str(each.get(setting.name) or "") for each in environments for setting in SERVER_ADDRESSES]
        hosts = {host for address in addresses for host in re.findall(r"(?:^|//|[@,])([\w.-]+)", address)}
        return own if hosts.isdisjoint([*own, *(f"{self.stack}_{name}" for name in own)]) else []

    @property
    def held_back_services(self) -> list[str]:
        """The `application_services` that `render` leaves out, because the site does not serve yet."""
        is_held = any((self.directory / mark).exists() for mark in (RESTORE_MARK, STANDBY_MARK))
        return self.application_services if is_held else []

    def having(self, more: Mapping[str, str]) -> "Project":
        """Return a copy of the project with these variables added or replaced."""
        return replace(self, variables={**self.variables, **more})

    def without_secrets(self) -> list[str]:
        """Return the variables that the stack needs for its secrets, but that have no value."""
        return [name for name in self.secret_variables().values() if not self.variables.get(name)]

    def lacks_application_role(self) -> bool:
        """Tell whether the password is missing with which applications log in to the stack's PostgreSQL.

        An older `.env` does not have it. `up` works without it, since none of our own services needs it.
        """
        return self.has_tasks and not self.variables.get(APP_PASS) and self.has_postgres

    def secret_variables(self) -> dict[str, str]:
        """Return the secrets that are made from variables, as key in the stack -> name of the variable."""
        return dict(self._outline.secrets)

    def secrets(self) -> dict[str, str]:
        """Return the secrets that are made from variables, as name in Swarm -> value.

        Those that are made from files are left to `docker stack deploy`.
        """
        wired = self._outline
        return {wired.stack["secrets"][key]["name"]: self.variables[name] for key, name in wired.secrets.items()}

    def secret_values(self) -> set[str]:
        """Return the values that must never be shown: the stack's secrets, and variables that look like secrets."""
        secret_names = set(self.secret_variables().values())
        # WORKER_SECRETS sounds like a secret, but is only a path.
        values = {name: text for name, text in self.variables.items() if name != worker_wiring.SECRETS}
        likely_secrets = {text for name, text in values.items() if len(text) >= SECRET_MIN and is_secret(name, text)}
        return likely_secrets | {self.variables[name] for name in secret_names if self.variables.get(name)}

    def private_files(self) -> list[Path]:
        """Return the files that the stack files name as a secret or as an `env_file`."""
        stack, _ = self._merged(self._files(), self.size, [])
        env_files = [
            env_file.get("path", "")
            for service in stack["services"].values()
            for env_file in service.get("env_file", ())
        ]
        secret_files = [secret.get("file") for secret in stack["secrets"].values()]
        return [self.directory / name for name in (*env_files, *secret_files) if name]

    def named_files(self) -> list[Path]:
        """Return all files that the stack files name: the `private_files`, and those of configs."""
        stack, _ = self._merged(self._files(), self.size, [])
        configs = [self.directory / config["file"] for config in stack["configs"].values() if config.get("file")]
        return [*self.private_files(), *configs]

    def settings_in_effect(self, dotenv: Path) -> dict[str, str]:
        """Return the values that apply for the variables of `.env`, and for all others that shape the stack."""
        names = {*environment.read(dotenv, {}), *self._rendered(None).used, *unused_settings.OF_COMMANDS}
        if environment.is_web_proxy(self.variables.get(environment.PROXY_SWITCH, "")):
            names.remove(environment.PROXY_SWITCH)
        return {name: self.variables.get(name, "") for name in sorted(names)}

    def render(self, members: int | None = None) -> Stack:
        """Return the wanted stack in its normal form, with `members` brokers, by default `size`.

        However many there are, each is configured for a cluster of `size` members.
        """
        return self._rendered(members).stack

    def members_file(self, stack: Stack, setting: Setting[Path], member: str = "") -> Path | None:
        """Return the local file that a member gets as a config at the path in `setting`, or None if there is none.

        `member` is by default the first one.
        """
        service = stack["services"][member or brokers(stack)[0]]
        target = PurePosixPath(service["environment"].get(setting.name) or str(setting.default))
        for mount in service.get("configs", ()):
            if isinstance(mount, dict) and PurePosixPath("/", mount.get("target", "")) == target:
                file = stack["configs"].get(mount["source"], {}).get("file")
                return self.directory / file if file else None
        return None

    def proxy_setup(self) -> ProxySetup:
        """Describe the proxy as it will run once TLS has reached the wanted stage."""
        return self._proxy_setup(self._wired().stack, self.wanted_tls)

    def _proxy_setup(self, stack: Stack, stage: TlsStage) -> ProxySetup:
        """Describe the proxy for this TLS stage, going by the first member's plugins and configuration."""
        first = MEMBERS[0]
        file = self.members_file(stack, table.ENABLED_PLUGINS, first)
        enabled = plugins.listed(file) if file else {}
        conf = self._broker_settings(stack, first)
        return proxy_wiring.setup(self.size, stage, stack["services"][first]["environment"], enabled, conf)

    def _wire_proxy(self, wired: Wiring) -> None:
        """Add the proxy's service to the stack."""
        # `find` renders for its warnings about unused ports before the stage is known. Assume the wanted one
        # then.
        setup = self._proxy_setup(wired.stack, self.tls.stage if self.tls else self.wanted_tls)
        has_protocols = bool(given(self.variables, protocol_wiring.SETTING, parse.boolean))
        published = proxy_wiring.host_ports(wired, setup, has_amqp=self.is_published, has_protocols=has_protocols)
        proxy_wiring.wire(wired, setup, published)

    def _rendered(self, count: int | None) -> Wiring:
        """Finish what `_wired` begins: add all that needs other files or the TLS stage, and check the result."""
        wired = self._wired(count)
        stack = wired.stack
        task_services = [
            service for service in stack["services"].values() if stack_file.role(service) in ("scheduler", "worker")
        ]
        account_secrets = {
            key for service in task_services for key in stack_file.sources(service, "secrets") if key.startswith("mq_")
        }
        if missing := sorted(key.upper() for key in account_secrets - stack["secrets"].keys()):
            raise ConfigurationError(
                f"TASKS=1 needs accounts for scheduler and workers, and .env has no {', '.join(missing)}. "
                f"Set TASKS=no; or take their lines from {EXAMPLE}, then type {INIT}"
            )
        worker_wiring.mount_secrets(wired, self.directory)
        worker_wiring.mount_env_file(wired, self.directory)
        given(self.variables, "TLS", parse_stage)  # raises if the value is invalid
        if self.tls:
            tls_wiring.wire(wired, self.tls)
        if self.has_backups and brokers(stack):
            backup_wiring.complete(wired, self.directory, self.size, self.backups)
        volume_lock.wire(wired)
        wiring.wire_networks(wired)
        if problems := list(stack_rules.problems(stack, self.stack)):
            raise ConfigurationError("\n".join(f"{self.directory / COMPOSE}: {problem}" for problem in problems))
        stack_contents.name_all(stack, self.directory, self.stack)
        for name in brokers(stack) if self.has_tasks else ():
            # Set this only if the definitions lack the topology for tasks. With the shipped definitions,
            # switching TASKS then restarts no broker.
            file = self.members_file(stack, table.DEFINITIONS, name)
            if file and task_topology.is_missing(file, self.vhost):
                stack["services"][name]["environment"][table.TASKS.name] = "true"
        self._wire_protocols(wired)
        if self.has_proxy and brokers(stack):
            self._wire_proxy(wired)
        for name in self.held_back_services:
            del stack["services"][name]
        return wired

    def _wire_protocols(self, wired: Wiring) -> None:
        """Publish or close the members' ports for streams, MQTT, STOMP and WebSockets, as the variables and TLS ask."""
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
        """Return the settings in a member's rabbitmq.conf, or none if that file is missing or invalid."""
        file = self.members_file(stack, table.CONFIG_FILE, member)
        with suppress(ConfigurationError):  # the validation of the files reports this later
            return written_in(file, read_bytes(file)) if file else ()
        return ()

    @cached_property
    def _outline(self) -> Wiring:
        """`_wired`, for reading only. Its names of configs and secrets from files are outdated once those change."""
        return self._wired()

    def _wired(self, count: int | None = None) -> Wiring:
        """Merge the stack files for `count` members, and apply the wiring for accounts, servers and workers.

        This works even if the files of configs and secrets are missing.
        """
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
        if self.has_backups and brokers(stack):
            backup_wiring.add(wired)
        wired.accounts(needs_token=self.is_published)  # the published status page asks for the token
        wired.settings(size)
        wired.notify_ca(self.directory)
        wired.redis()
        wired.postgres(is_wanted=given(self.variables, "POSTGRES", parse.boolean, True))
        wired.application_role()
        worker_wiring.wire(wired)
        wired.without_unused_secrets()
        # We create the secrets that come from variables ourselves, so to `docker stack deploy` they are external.
        for key, name in secrets.items():
            declaration = stack["secrets"][key]
            if not declaration.get("external"):
                digest = self.hash_of(name)
                swarm_name = stack_contents.hashed_name(declaration.get("name") or f"{self.stack}_{key}", digest)
                stack["secrets"][key] = {"external": True, "name": swarm_name}
        # A variable counts as used if it is mentioned in what remains of the files.
        for name, file in files.items():
            remaining = stack_file.part(members.resized(file, count), stack["services"])
            remaining = self._published(remaining) if name == PUBLISH else remaining
            wired.used |= set(re.findall(r"\$\{?(\w+)", repr(remaining)))
        if not publishing.is_on(self.variables, publishing.CONSOLES):
            wired.used -= {f"{name.upper()}_CONSOLE_PORT" for name in MEMBERS}
        return wired

    def _files(self) -> dict[str, Stack]:
        """Read the stack files that the variables switch on, and return them by file name."""
        is_used = {COMPOSE: True, TASKS: self.has_tasks, PUBLISH: publishing.needs_file(self.variables)}
        return {name: stack_file.read(self.directory / name) for name in is_used if is_used[name]}

    def _merged(self, files: Mapping[str, Stack], count: int, warnings: list[str]) -> tuple[Stack, dict[str, str]]:
        """Fill in the files' variables, and merge the files.

        Returns the stack, and the secrets that are made from variables, as key -> name of the variable.
        """
        hashes, secrets = self._declared(files)
        variables = {**self.variables, **hashes, "NETWORK": self.network, "FOG_NETWORK": self.network}
        _check_hashes(files, variables)
        if variables.get(worker_wiring.APP) and not variables.get(worker_wiring.IMAGE):
            variables[worker_wiring.IMAGE] = worker_wiring.app_image(variables)
        if self.is_single_host:
            variables |= {
                name: placement for name, placement in SINGLE_HOST_PLACEMENTS.items() if not variables.get(name)
            }
        for name in set(secrets.values()) & variables.keys():
            variables[name] = filled_from(variables[name], [name], is_secret=True)
        stack: Stack = {}
        for name, file in files.items():
            filled = members.filled(file, count, variables, str(self.directory / name), warnings)
            if name == PUBLISH:  # this file also has ports for services that the stack may not have
                complete_services = [key for key, service in filled["services"].items() if "image" in service]
                filled = self._published(stack_file.part(filled, [*stack["services"], *complete_services]))
            stack = stack_file.merged(stack, filled)
        stack["services"] = {name: normal_form.service(service) for name, service in stack["services"].items()}
        for name in members.named(stack):
            stack["services"][name]["deploy"]["labels"][ROLE_LABEL] = BROKER_ROLE
        if not publishing.is_on(self.variables, publishing.CONSOLES):
            publishing.close_consoles(stack)
        return stack, secrets

    def _published(self, file: Stack) -> Stack:
        """Return `compose.publish.yml` with only the services whose switch is on."""
        return stack_file.part(file, (name for name in file["services"] if publishing.publishes(self.variables, name)))

    def _declared(self, files: Mapping[str, Stack]) -> tuple[dict[str, str], dict[str, str]]:
        """Return the variables `HASH_<KEY>`, and the variable of each secret that is made from one.

        The stack files use `HASH_<KEY>` to put a hash of the content into the name of a config or secret.
        """
        hashes = {}
        secrets = {}
        for kind in ("configs", "secrets"):
            for key, declaration in _declarations(files, kind).items():
                hash_variable = f"HASH_{key.upper()}"
                name = str(declaration.get("name") or "")
                if declaration.get("file"):
                    hashes[hash_variable] = "unreadable"
                    with suppress(ConfigurationError):  # reported later, if the stack needs the file
                        file = stack_file.fill(str(declaration["file"]), self.variables, COMPOSE)
                        hashes[hash_variable] = stack_contents.file_hash(self.directory, self.stack, kind, file)
                elif kind == "secrets" and (
                    declaration.get("environment")
                    or hash_variable in name
                    or (name and self.variables.get(key.upper()))
                ):
                    secrets[key] = str(declaration.get("environment") or key.upper())
                    hashes[hash_variable] = self.hash_of(secrets[key])
        return hashes, secrets

    def hash_of(self, variable: str) -> str:
        """Return the slow hash of a variable's value, for the name of its secret."""
        return slow_hash(self.stack, self.variables.get(variable, "").encode(errors="surrogateescape"))


def _size(text: str) -> int:
    if text not in map(str, SIZES):
        raise ValueError("1, 3, 5 or 7")
    return int(text)


def _declarations(files: Mapping[str, Stack], kind: str) -> dict[str, dict[str, Any]]:
    """Return the secrets or configs that the files declare, by key.

    The files are not normalised yet. A malformed declaration is skipped here, and refused when they are.
    """
    sections = [file[kind] for file in files.values() if isinstance(file.get(kind), dict)]
    return {
        str(key): declaration
        for section in sections
        for key, declaration in section.items()
        if isinstance(declaration, dict)
    }


def _check_hashes(files: Mapping[str, Stack], variables: Mapping[str, str]) -> None:
    """Refuse an external secret whose name has a `HASH_…` that would be empty: Swarm would never get a new value."""
    for key, secret in _declarations(files, "secrets").items():
        for variable in re.findall(r"\$\{(HASH_\w+):-\}", str(secret.get("name"))):
            if secret.get("external") and variable not in variables:
                raise ConfigurationError(
                    f"the name of the secret {key} has {variable}, which belongs to no secret. "
                    f"Write HASH_{key.upper()} there, and set {key.upper()} in .env"
                )


def dotenv(directory: Path, environ: Mapping[str, str]) -> Path:
    """Return the path of `.env`, or of the file that ENV_FILE names, so that several stacks can each have their own."""
    return directory / (environ.get("ENV_FILE") or ".env")


def variables_here(directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Return the stack's variables, or only the environment's if there is no `.env`.

    Unlike `find`, this serves commands that only inspect a running stack, which need no `.env`.
    """
    path = dotenv(directory, environ)
    return environment.read(path, environ) if path.exists() else dict(environ)


def find(directory: Path, environ: Mapping[str, str]) -> Project:
    """Load the project in `directory`, with a warning for each setting that has no effect.

    If an older `.env` has no password for Redis' administrator, one is derived from the cookie; the file is not
    changed. Raises ConfigurationError if there is no `.env`.
    """
    path = dotenv(directory, environ)
    variables, warnings = environment.read_with_warnings(path, environ)
    if not variables.get(REDIS_ADMIN) and (cookie := variables.get("RABBITMQ_ERLANG_COOKIE")):
        variables = {**variables, REDIS_ADMIN: keyed_hash(Secret(cookie), "admin of Redis")}
    project = Project(directory, variables)
    if variables.get("FOG_NETWORK") not in (None, "", project.network):
        warnings.append("FOG_NETWORK: not used, NETWORK is given and wins")
    with suppress(ConfigurationError):  # callers that need the stack get this error from `render`
        wired = project._rendered(None)
        dotenv_values = {name: variables.get(name, "") for name in environment.read(path, {})}
        warnings += wired.warnings
        warnings += unused_settings.warnings(
            dotenv_values, wired.used, wired.stack, is_published=project.is_published, uses_tls=project.uses_tls
        )
    return replace(project, warnings=tuple(dict.fromkeys(warnings)))


def application_login(project: Project) -> tuple[str, str]:
    """Return the account that applications should use, as its user name and the variable with its password.

    It is the first application's account, or the administrator's if there is none.
    """
    names = [name for name, text in project.variables.items() if text]
    accounts = [account for account in accounts_in(names) if account.rights is Rights.APPLICATION] or [ACCOUNTS[0]]
    return project.variables.get(accounts[0].user.name) or "admin", accounts[0].password.name


def shell_reading(project: Project, dotenv: Path, variable: str) -> str | None:
    """Return a shell expression that reads the variable from `.env`, so that advice need not show a password.

    Returns None if the expression would not give the value in a form that a URL can take: for example, if the value is
    quoted, needs escaping, or comes from the environment. That is checked only if `.env` and the value exist.
    """
    value = project.variables.get(variable)
    if value and dotenv.is_file():
        lines = [line for line in read_bytes(dotenv).split(b"\n") if line.startswith(f"{variable}=".encode())]
        if lines != [f"{variable}={quote(value, safe='')}".encode()] or value != quote(value, safe=""):
            return None
    return f"$(sed -n s/^{variable}=//p {shlex.quote(str(dotenv))})"


def amqp_url(project: Project, dotenv: Path, place: str) -> str:
    """Return the AMQP URL for the `application_login` at `place`, in the account's own virtual host if it has one.

    In place of the password, the URL has a shell expression that reads it, or else the name of its variable.
    """
    name, variable = application_login(project)
    password = shell_reading(project, dotenv, variable) or f"<{variable}, percent-encoded>"
    scheme = "amqps" if project.uses_tls else "amqp"
    vhost = project.variables.get(f"{variable.removesuffix('_PASS')}_VHOST") or project.vhost
    return f"{scheme}://{quote(name, safe='')}:{password}@{place}/{quote(vhost, safe='')}"
