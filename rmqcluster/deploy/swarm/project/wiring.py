"""Applies those settings of `.env` to a normalised stack that take more than filling in a variable.

This *wiring* adds accounts, secrets and settings to services, and removes the servers that are not needed. It is done
in code, not in the stack files, so that the files of any release follow `.env`. Nothing here talks to Docker.
"""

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
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.interpolation import Filled
from rmqcluster.deploy.swarm.compose.stack_file import Stack, brokers, role, sources
from rmqcluster.deploy.swarm.compose.stack_label import with_login_in_health_check
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, MEMBERS, POSTGRES_ROLE, REDIS_ROLE, STREAM_PORT, member_number
from rmqcluster.errors import ConfigurationError

ADVERTISED_HOST = table.ADVERTISED_HOST.name
ADVERTISED_PORT = table.ADVERTISED_STREAM_PORT.name
APP_PASS = "POSTGRES_APP_PASS"  # noqa: S105 - a variable
NOTIFY_CA_KEY = "rmqcluster_notify_ca"
_URL_HOST = re.compile(r"[\w+]+://(?:[^/]*@)?(\[[^]]*\]|[^:/?,]*)")

MTU_SETTING = "NETWORK_MTU"
# Its value is the largest IP packet that passes between the hosts. Docker subtracts the overlay's headers itself.
MTU_OPTION = "com.docker.network.driver.mtu"
_parse_mtu = parse.whole_number(576, 65535)


def given(variables: Mapping[str, str], name: str, parser: parse.Parser[Any], default: Any = None) -> Any:
    """Return the parsed value of a variable, or `default` if it is unset or empty.

    Raises ConfigurationError with the variable's name and value, so do not use it for secrets.
    """
    text = variables.get(name, "").strip()
    try:
        return parser(text) if text else default
    except ValueError as allowed:
        raise ConfigurationError(f'{name}: "{printable(text, 60)}" is not allowed; give {allowed}') from None


def vhost_owner(variables: Mapping[str, str]) -> str | None:
    """Return the variable that gives the virtual host in RMQCLUSTER_VHOST to one application, or None.

    If there is one, RMQCLUSTER_VHOST is taken as that client's setting, not the cluster's. A member reads it in the
    same way.
    """
    vhost = variables.get(table.VHOST.name)
    names = [name for name, text in variables.items() if text]
    vhost_variables = [account.vhost.name for account in accounts_in(names) if account.vhost]
    return next((name for name in vhost_variables if vhost and variables.get(name) == vhost), None)


@dataclass
class Wiring:
    """A stack while it is being wired. The methods change `stack` in place, and may raise ConfigurationError."""

    stack: Stack
    name: str  # the stack's name
    variables: Mapping[str, str]
    secrets: dict[str, str]  # key in the file -> the variable that holds its value
    warnings: list[str]
    used: set[str] = field(default_factory=set)  # variables that have taken effect here

    def accounts(self, *, needs_token: bool) -> None:
        """Give the members each account that the variables mention, and the HTTP token if `needs_token`."""
        names = [name for name, text in self.variables.items() if text]
        for account in accounts_in(names):
            default_user = f"worker{general(account.user.name)[1]}" if account.rights is Rights.WORKER else ""
            account_settings = {account.user.name: self.variables.get(account.user.name) or default_user}
            if account.vhost and account.vhost.name in names:
                account_settings[account.vhost.name] = self.variables[account.vhost.name]
            self.used |= {*account_settings, account.password.name}
            for service in self._with_role(BROKER_ROLE):
                service["environment"] = account_settings | service["environment"]
                self._mount(service, account.password.name)
        if needs_token:
            for service in self._with_role(BROKER_ROLE):
                self._mount(service, table.HTTP_TOKEN.name)

    def settings(self, size: int) -> None:
        """Pass each setting in the variables on to the services that it is meant for.

        A value in the stack file wins over the variable. The size is the exception, because it decides which services
        exist.
        """
        withheld = table.VHOST if vhost_owner(self.variables) else None
        settings = [row for row in table.ROWS.values() if self.variables.get(row.name) and row is not withheld]
        for service in self.stack["services"].values():
            for setting in (row for row in settings if role(service) in row.services):
                self._pass_on(service, setting)
        # Check the variables behind each worker's number of slots, so that an error can name them.
        for service in self._with_role("worker"):
            slots = service["environment"].get(table.WORKER_SLOTS.name)
            for name in slots.variables if isinstance(slots, Filled) else ():
                given(self.variables, name, table.WORKER_SLOTS.parse)
        for service in self._with_role(BROKER_ROLE):
            if str(service["environment"].get(table.SIZE.name) or size) != str(size):
                self.warnings.append(f"compose.yml: {table.SIZE.name} is not used there; set it in .env (now {size})")
            service["environment"][table.SIZE.name] = str(size)
            # This default differs between releases. Writing it out makes it the same on all members, and shows a
            # change in the plan.
            if not service["environment"].get(table.PEER_TIMEOUT.name):
                service["environment"][table.PEER_TIMEOUT.name] = table.PEER_TIMEOUT.default

    def _pass_on(self, service: dict[str, Any], setting: Setting[Any]) -> None:
        """Give one setting to a service, as a mounted secret or as an environment variable.

        A value that equals the default is left out: it would restart the service, and an older image refuses a setting
        that it does not know.
        """
        if setting.secret:
            self._mount(service, setting.name)
            return
        text = self.variables[setting.name]
        environment = service["environment"]
        if role(service) != BROKER_ROLE:  # the members' settings are checked together, later
            given(self.variables, setting.name, setting.parse)
        if not environment.get(setting.name) and text != setting.default:
            environment[setting.name] = text
        if str(environment.get(setting.name) or text) == text:
            self.used.add(setting.name)

    def notify_ca(self, directory: Path) -> None:
        """If a CA file for notifications is set, give the members a copy. The file has to be on this host."""
        name = table.NOTIFY_CA.name
        if not (path := self.variables.get(name)):
            return
        if "-----" in path:
            raise ConfigurationError(f"{name} takes the path of a PEM file, not its content. Correct it in .env")
        file = directory / os.path.expanduser(path)  # noqa: PTH111 - pathlib's expanduser can raise
        if not os.access(file, os.R_OK):
            raise ConfigurationError(f"{name}: {printable(str(file))} cannot be read. Correct the path in .env")
        self.stack["secrets"][NOTIFY_CA_KEY] = {"file": str(file)}
        self.used.add(name)
        for service in self._with_role(BROKER_ROLE):
            service["secrets"] = [*service.get("secrets", ()), NOTIFY_CA_KEY]
            service["environment"][name] = f"/run/secrets/{NOTIFY_CA_KEY}"

    def redis(self) -> None:
        """Point the members to their Redis. If the variables name an external one, remove the stack's own."""
        address = self._external_address(REDIS_ROLE, table.REDIS_URL, table.REDIS_HOST)
        if address is None:
            return self._own_redis()
        self._remove(REDIS_ROLE)
        is_url = address is table.REDIS_URL
        login = self.variables[address.name].partition("://")[2].rpartition("@")[0] if is_url else ""
        settings: list[Setting[Any]] = [] if is_url else [table.REDIS_HOST, table.REDIS_PORT, table.REDIS_TLS]
        # The separate variables for user and password apply only where the URL does not have them.
        settings += [] if login.partition(":")[0] else [table.REDIS_USER]
        for service in self._with_role(BROKER_ROLE):
            self._unset(service, "REDIS_HOST", "REDIS_PORT", "REDIS_USER", "REDIS_PASS_FILE", "REDIS_URL_FILE")
            self._set(service, settings)
            if is_url:
                self._mount(service, address.name)
            if self.variables.get(table.REDIS_PASS.name) and not login.partition(":")[2]:
                self._mount(service, table.REDIS_PASS.name)
        return None

    def _own_redis(self) -> None:
        """Set the user with which members log in to the stack's own Redis, or warn if the stack has none."""
        redis = self.stack["services"].get(REDIS_ROLE)
        for service in self._with_role(BROKER_ROLE):
            environment = service["environment"]
            if (
                environment.keys() & {"REDIS_URL", "REDIS_URL_FILE"}
                or environment.get("REDIS_HOST", "redis") != "redis"
            ):
                continue
            if redis is None:
                self.warnings.append("the members need Redis, and compose.yml has none; set REDIS_URL or REDIS_HOST")
            elif "redis_admin_pass" in sources(redis, "secrets"):  # such a Redis has its default user turned off
                environment.setdefault("REDIS_USER", "rmqcluster")

    def postgres(self, *, is_wanted: bool) -> None:
        """Point the members and schedulers to their PostgreSQL.

        The stack's own is removed if the variables name an external one, or if it is not wanted.
        """
        address = self._external_address(POSTGRES_ROLE, table.DATABASE_URL, table.POSTGRES_HOST)
        if address is not None or not is_wanted:
            self._remove(POSTGRES_ROLE)
        services = self.stack["services"]
        host_and_port = (table.POSTGRES_HOST, table.POSTGRES_PORT)
        if address is None and POSTGRES_ROLE in services:
            services[POSTGRES_ROLE] = with_login_in_health_check(services[POSTGRES_ROLE])
            return
        for service in (*self._with_role(BROKER_ROLE), *self._with_role("scheduler")):
            if address is None and service["environment"].get("POSTGRES_HOST") != POSTGRES_ROLE:
                continue  # the stack file itself names another PostgreSQL
            self._unset(service, "POSTGRES_HOST", "POSTGRES_PORT")
            self._set(service, host_and_port if address is table.POSTGRES_HOST else ())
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
        """Give the schedulers the password of the applications' PostgreSQL role, which they create.

        A service of the user's own may mount that password too, as the secret `postgres_app_pass`.
        """
        for service in self._with_role("scheduler") if self.variables.get(APP_PASS) else ():
            self._mount(service, APP_PASS, table.POSTGRES_APP_PASSWORD.name)
            self._set(service, [table.POSTGRES_APP_USER])

    def streams(self, names: Collection[str]) -> None:
        """Publish the stream port of these members, and set the address that they advertise to stream clients."""
        for name in (member for member in brokers(self.stack) if member in names and member in MEMBERS):
            service = self.stack["services"][name]
            prefix = name.upper()
            ports = service.setdefault("ports", [])
            port = next(
                (candidate for candidate in ports if candidate["target"] == STREAM_PORT and "published" in candidate),
                None,
            )
            if port is None:
                number = given(
                    self.variables, f"{prefix}_STREAM_PORT", parse.port, STREAM_PORT + member_number(name) - 1
                )
                ports.append(port := {"target": STREAM_PORT, "published": number, "protocol": "tcp", "mode": "host"})
                self.used.add(f"{prefix}_STREAM_PORT")
            variable = (
                f"{prefix}_ADVERTISED_HOST" if self.variables.get(f"{prefix}_ADVERTISED_HOST") else ADVERTISED_HOST
            )
            if ADVERTISED_HOST not in service["environment"]:
                host = given(self.variables, variable, parse.host, "{{.Node.Hostname}}")
                service["environment"][ADVERTISED_HOST] = host
                self.used.add(variable)
            service["environment"].setdefault(ADVERTISED_PORT, str(port["published"]))

    def without_unused_secrets(self) -> None:
        """Remove the secrets from variables that no service mounts, so that nobody has to give them a value."""
        for key in self.secrets.keys() - self._in_use("secrets"):
            del self.secrets[key], self.stack["secrets"][key]
        self.used |= set(self.secrets.values())

    def _external_address(self, service: str, url: Setting[str], host: Setting[str]) -> Setting[str] | None:
        """Return the setting (`url` or `host`) that names a server outside the stack, or None if neither does.

        A loopback address, or the name of the stack's own `service`, does not count: older `.env` files name our own
        server in that way, for use on the manager.
        """
        setting = url if self.variables.get(url.name) else host
        if not (text := self.variables.get(setting.name)):
            return None
        if setting is host:
            given(self.variables, host.name, host.parse)
        url_match = _URL_HOST.match(text)
        hostname = (url_match[1] if url_match else text).strip("[]").lower()
        is_loopback = hostname in ("localhost", "::1") or (
            hostname.startswith("127.") and parse.is_ip_address(hostname)
        )
        is_ours = hostname.removeprefix("tasks.").removeprefix(f"{self.name.lower()}_") == service
        is_ours = is_ours and role(self.stack["services"].get(service, {})) == service
        return None if is_loopback or is_ours or (setting is host and text == host.default) else setting

    def _with_role(self, wanted_role: str) -> list[dict[str, Any]]:
        """Return the services that have this role."""
        return [service for service in self.stack["services"].values() if role(service) == wanted_role]

    def _in_use(self, kind: str) -> set[str]:
        """Return the keys of the secrets or configs that any service mounts."""
        return {key for service in self.stack["services"].values() for key in sources(service, kind)}

    def _remove(self, unwanted_role: str) -> None:
        """Remove the services that have this role, and the configs that only they use."""
        configs_before = self._in_use("configs")
        self.stack["services"] = {
            name: service for name, service in self.stack["services"].items() if role(service) != unwanted_role
        }
        for key in configs_before - self._in_use("configs"):
            self.stack["configs"].pop(key, None)

    def _set(self, service: dict[str, Any], settings: Collection[Setting[Any]]) -> None:
        """Copy those of the settings that have a value from the variables into the service's environment."""
        for setting in settings:
            if given(self.variables, setting.name, setting.parse) is not None:
                service["environment"][setting.name] = self.variables[setting.name]
                self.used.add(setting.name)

    def _unset(self, service: dict[str, Any], *names: str) -> None:
        """Remove these variables from the service, and unmount the secrets that they point to.

        A secret that is mounted with options, such as a target or a mode, stays.
        """
        files = {service["environment"].pop(name, None) for name in names}
        if "secrets" in service:
            service["secrets"] = [key for key in service["secrets"] if f"/run/secrets/{key}" not in files]

    def _mount(self, service: dict[str, Any], variable: str, setting: str = "") -> None:
        """Give the service the variable's value as a secret, and the secret's path as `<setting>_FILE`.

        `setting` is by default the variable's own name. A service that mounts the secret already is left as it is.
        """
        key = variable.lower()
        if key not in self.stack["secrets"]:
            self.stack["secrets"][key] = {}
            self.secrets[key] = variable
        if key not in sources(service, "secrets"):
            service["secrets"] = [*service.get("secrets", ()), key]
            service["environment"].setdefault(f"{setting or variable}_FILE", f"/run/secrets/{key}")


def wire_networks(wired: Wiring) -> None:
    """Set the MTU of each overlay network that the stack creates. Without the setting, nothing changes."""
    mtu = given(wired.variables, MTU_SETTING, _parse_mtu)
    if mtu is None:
        return
    for key, declaration in stack_file.used_networks(wired.stack).items():
        if declaration.get("external"):
            wired.warnings.append(
                f"{MTU_SETTING}: not used for the external network {declaration.get('name', key)}. "
                f"Create that with --opt {MTU_OPTION}={mtu}"
            )
        elif declaration.get("driver", "overlay") == "overlay":
            options = {**declaration.get("driver_opts", {}), MTU_OPTION: str(mtu)}
            wired.stack["networks"][key] = {**declaration, "driver_opts": options}
