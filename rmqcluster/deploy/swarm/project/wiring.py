"""What `.env` changes in a normalised stack beyond its variables, so that the files of any release follow it. Pure."""

import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rmqcluster.base.config import parse, table
from rmqcluster.base.config.accounts import accounts_in, general
from rmqcluster.base.config.settings import Rights, Setting
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose.interpolation import Filled
from rmqcluster.deploy.swarm.compose.stack_file import Stack, brokers, role, sources
from rmqcluster.deploy.swarm.compose.stack_label import with_login_in_health_check
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, POSTGRES_ROLE, REDIS_ROLE, STREAM_PORT, member_number
from rmqcluster.errors import ConfigurationError

ADVERTISED_HOST, ADVERTISED_PORT = table.ADVERTISED_HOST.name, table.ADVERTISED_STREAM_PORT.name
APP_PASS = "POSTGRES_APP_PASS"  # noqa: S105 - a variable
NOTIFY_CA_KEY = "rmqcluster_notify_ca"
_URL_HOST = re.compile(r"[\w+]+://(?:[^/]*@)?(\[[^]]*\]|[^:/?,]*)")


def given(variables: Mapping[str, str], name: str, parser: parse.Parser[Any], default: Any = None) -> Any:
    """The parsed value of a variable that is no secret. Raises ConfigurationError, which names it."""
    text = variables.get(name, "").strip()
    try:
        return parser(text) if text else default
    except ValueError as allowed:
        raise ConfigurationError(f'{name}: "{printable(text, 60)}" is not allowed; give {allowed}') from None


def vhost_owner(variables: Mapping[str, str]) -> str | None:
    """The variable that gives RMQCLUSTER_VHOST to one application; then it is a client's setting, as for a member."""
    vhost, names = variables.get(table.VHOST.name), [name for name, text in variables.items() if text]
    own = [one.vhost.name for one in accounts_in(names) if one.vhost]
    return next((name for name in own if vhost and variables.get(name) == vhost), None)


@dataclass
class Wiring:
    """Changes `stack` in place. Methods raise ConfigurationError."""

    stack: Stack
    name: str
    variables: Mapping[str, str]
    secrets: dict[str, str]  # key in the file -> the variable that holds its value
    warnings: list[str]
    used: set[str] = field(default_factory=set)  # variables that have taken effect here

    def accounts(self, *, needs_token: bool) -> None:
        """The members get each account that a variable belongs to, and the token for requests over HTTP."""
        names = [name for name, text in self.variables.items() if text]
        for one in accounts_in(names):
            default = f"worker{general(one.user.name)[1]}" if one.rights is Rights.WORKER else ""
            beside = {one.user.name: self.variables.get(one.user.name) or default}
            if one.vhost and one.vhost.name in names:
                beside[one.vhost.name] = self.variables[one.vhost.name]
            self.used |= {*beside, one.password.name}
            for service in self._of(BROKER_ROLE):
                service["environment"] = beside | service["environment"]
                self._mount(service, one.password.name)
        if needs_token:
            for service in self._of(BROKER_ROLE):
                self._mount(service, table.HTTP_TOKEN.name)

    def settings(self, size: int) -> None:
        """A value that the file itself has wins; that of the size does not, as it decides which services there are."""
        withheld = table.VHOST if vhost_owner(self.variables) else None
        settings = [row for row in table.ROWS.values() if self.variables.get(row.name) and row is not withheld]
        for service in self.stack["services"].values():
            for setting in (row for row in settings if role(service) in row.services):
                self._pass_on(service, setting)
        for service in self._of("worker"):
            slots = service["environment"].get(table.WORKER_SLOTS.name)
            for name in slots.variables if isinstance(slots, Filled) else ():
                given(self.variables, name, table.WORKER_SLOTS.parse)
        for service in self._of(BROKER_ROLE):
            if str(service["environment"].get(table.SIZE.name) or size) != str(size):
                self.warnings.append(f"compose.yml: {table.SIZE.name} is not used there; set it in .env (now {size})")
            service["environment"][table.SIZE.name] = str(size)
            # Its default differs between releases. Written out, it is the same on all members, and a plan shows it.
            if not service["environment"].get(table.PEER_TIMEOUT.name):
                service["environment"][table.PEER_TIMEOUT.name] = table.PEER_TIMEOUT.default

    def _pass_on(self, service: dict[str, Any], setting: Setting[Any]) -> None:
        """A default is left out: it would restart the service, and an older image refuses a name that is new."""
        if setting.secret:
            self._mount(service, setting.name)
            return
        text, environment = self.variables[setting.name], service["environment"]
        if role(service) != BROKER_ROLE:  # the members' are checked together
            given(self.variables, setting.name, setting.parse)
        if not environment.get(setting.name) and text != setting.default:
            environment[setting.name] = text
        if str(environment.get(setting.name) or text) == text:
            self.used.add(setting.name)

    def notify_ca(self, directory: Path) -> None:
        """The variable names a file on this host, of which the members get a copy."""
        name = table.NOTIFY_CA.name
        if not (path := self.variables.get(name)):
            return
        if "-----" in path:
            raise ConfigurationError(f"{name} takes the path of a PEM file, not its content. Correct it in .env")
        file = directory / os.path.expanduser(path)  # noqa: PTH111 - pathlib's can raise
        if not os.access(file, os.R_OK):
            raise ConfigurationError(f"{name}: {printable(str(file))} cannot be read. Correct the path in .env")
        self.stack["secrets"][NOTIFY_CA_KEY] = {"file": str(file)}
        self.used.add(name)
        for service in self._of(BROKER_ROLE):
            service["secrets"] = [*service.get("secrets", ()), NOTIFY_CA_KEY]
            service["environment"][name] = f"/run/secrets/{NOTIFY_CA_KEY}"

    def redis(self) -> None:
        """With the address of another Redis the members use that, and the stack's own is left out."""
        address = self._elsewhere(REDIS_ROLE, table.REDIS_URL, table.REDIS_HOST)
        if address is None:
            return self._own_redis()
        self._remove(REDIS_ROLE)
        is_url = address is table.REDIS_URL
        login = self.variables[address.name].partition("://")[2].rpartition("@")[0] if is_url else ""
        parts: list[Setting[Any]] = [] if is_url else [table.REDIS_HOST, table.REDIS_PORT, table.REDIS_TLS]
        parts += [] if login.partition(":")[0] else [table.REDIS_USER]
        for service in self._of(BROKER_ROLE):
            self._unset(service, "REDIS_HOST", "REDIS_PORT", "REDIS_USER", "REDIS_PASS_FILE", "REDIS_URL_FILE")
            self._set(service, parts)
            if is_url:
                self._mount(service, address.name)
            if self.variables.get(table.REDIS_PASS.name) and not login.partition(":")[2]:
                self._mount(service, table.REDIS_PASS.name)
        return None

    def _own_redis(self) -> None:
        redis = self.stack["services"].get(REDIS_ROLE)
        for service in self._of(BROKER_ROLE):
            environment = service["environment"]
            if (
                environment.keys() & {"REDIS_URL", "REDIS_URL_FILE"}
                or environment.get("REDIS_HOST", "redis") != "redis"
            ):
                continue
            if redis is None:
                self.warnings.append("the members need Redis, and compose.yml has none; set REDIS_URL or REDIS_HOST")
            elif "redis_admin_pass" in sources(redis, "secrets"):  # then its default user is off
                environment.setdefault("REDIS_USER", "rmqcluster")

    def postgres(self, *, is_wanted: bool) -> None:
        """With the address of another PostgreSQL the schedulers use that; then, or if unwanted, ours is left out."""
        address = self._elsewhere(POSTGRES_ROLE, table.DATABASE_URL, table.POSTGRES_HOST)
        if address is not None or not is_wanted:
            self._remove(POSTGRES_ROLE)
        services, place = self.stack["services"], (table.POSTGRES_HOST, table.POSTGRES_PORT)
        if address is None and POSTGRES_ROLE in services:
            services[POSTGRES_ROLE] = with_login_in_health_check(services[POSTGRES_ROLE])
            return
        for service in (*self._of(BROKER_ROLE), *self._of("scheduler")):
            if address is None and service["environment"].get("POSTGRES_HOST") != POSTGRES_ROLE:
                continue  # the file has another one
            self._unset(service, "POSTGRES_HOST", "POSTGRES_PORT")
            self._set(service, place if address is table.POSTGRES_HOST else ())
            if role(service) == BROKER_ROLE:
                continue
            if address is None:
                raise ConfigurationError(
                    "TASKS=1 needs PostgreSQL, and the stack has none. In .env set TASKS=no, or POSTGRES=yes, "
                    "or name another one with POSTGRES_HOST or RMQCLUSTER_DATABASE_URL"
                )
            if address is table.DATABASE_URL:
                self._unset(service, "POSTGRES_DB", "POSTGRES_USER", "POSTGRES_PASSWORD_FILE")
                self._mount(service, address.name)
            elif self.variables.get(table.POSTGRES_PASSWORD.name):
                self._unset(service, "POSTGRES_PASSWORD_FILE")
                self._mount(service, table.POSTGRES_PASSWORD.name)

    def application_role(self) -> None:
        """The schedulers create it. A service of the user's own may mount its password too, as postgres_app_pass."""
        for service in self._of("scheduler") if self.variables.get(APP_PASS) else ():
            self._mount(service, APP_PASS, table.POSTGRES_APP_PASSWORD.name)
            self._set(service, [table.POSTGRES_APP_USER])

    def streams(self, names: Collection[str]) -> None:
        """These members publish their stream port, and tell clients the address at which others reach it."""
        for name in (one for one in brokers(self.stack) if one in names and one in MEMBERS):
            service, own = self.stack["services"][name], name.upper()
            ports = service.setdefault("ports", [])
            port = next((one for one in ports if one["target"] == STREAM_PORT and "published" in one), None)
            if port is None:
                number = given(self.variables, f"{own}_STREAM_PORT", parse.port, STREAM_PORT + member_number(name) - 1)
                ports.append(port := {"target": STREAM_PORT, "published": number, "protocol": "tcp", "mode": "host"})
                self.used.add(f"{own}_STREAM_PORT")
            variable = f"{own}_ADVERTISED_HOST" if self.variables.get(f"{own}_ADVERTISED_HOST") else ADVERTISED_HOST
            if ADVERTISED_HOST not in service["environment"]:
                host = given(self.variables, variable, parse.host, "{{.Node.Hostname}}")
                service["environment"][ADVERTISED_HOST] = host
                self.used.add(variable)
            service["environment"].setdefault(ADVERTISED_PORT, str(port["published"]))

    def without_unused_secrets(self) -> None:
        """Nobody has to give a value that no service gets."""
        for key in self.secrets.keys() - self._in_use("secrets"):
            del self.secrets[key], self.stack["secrets"][key]
        self.used |= set(self.secrets.values())

    def _elsewhere(self, service: str, url: Setting[str], host: Setting[str]) -> Setting[str] | None:
        """The setting that names a server outside the stack. Older `.env` files name ours, for use on the manager."""
        setting = url if self.variables.get(url.name) else host
        if not (text := self.variables.get(setting.name)):
            return None
        if setting is host:
            given(self.variables, host.name, host.parse)
        found = _URL_HOST.match(text)
        name = (found[1] if found else text).strip("[]").lower()
        is_loopback = name in ("localhost", "::1") or (name.startswith("127.") and parse.is_ip_address(name))
        is_ours = name.removeprefix("tasks.").removeprefix(f"{self.name.lower()}_") == service
        is_ours = is_ours and role(self.stack["services"].get(service, {})) == service
        return None if is_loopback or is_ours or (setting is host and text == host.default) else setting

    def _of(self, whose: str) -> list[dict[str, Any]]:
        return [one for one in self.stack["services"].values() if role(one) == whose]

    def _in_use(self, kind: str) -> set[str]:
        return {key for one in self.stack["services"].values() for key in sources(one, kind)}

    def _remove(self, whose: str) -> None:
        """With the configs that it alone uses."""
        before = self._in_use("configs")
        self.stack["services"] = {name: one for name, one in self.stack["services"].items() if role(one) != whose}
        for key in before - self._in_use("configs"):
            self.stack["configs"].pop(key, None)

    def _set(self, service: dict[str, Any], settings: Collection[Setting[Any]]) -> None:
        for one in settings:
            if given(self.variables, one.name, one.parse) is not None:
                service["environment"][one.name] = self.variables[one.name]
                self.used.add(one.name)

    def _unset(self, service: dict[str, Any], *names: str) -> None:
        """With the secrets that they name."""
        files = {service["environment"].pop(name, None) for name in names}
        if "secrets" in service:
            service["secrets"] = [one for one in service["secrets"] if f"/run/secrets/{one}" not in files]

    def _mount(self, service: dict[str, Any], variable: str, setting: str = "") -> None:
        key = variable.lower()
        if key not in self.stack["secrets"]:
            self.stack["secrets"][key], self.secrets[key] = {}, variable
        if key not in sources(service, "secrets"):
            service["secrets"] = [*service.get("secrets", ()), key]
            service["environment"].setdefault(f"{setting or variable}_FILE", f"/run/secrets/{key}")
