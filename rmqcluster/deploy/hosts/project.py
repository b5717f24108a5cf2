"""Reads the operator's directory: the hosts and settings in `.env`, and RabbitMQ's files beside it.

Only these files count, and no variable of the shell does, so that every machine deploys the same.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from rmqcluster.base.commands import Command
from rmqcluster.base.config import files, parse, table
from rmqcluster.base.config.parse import Parser, T
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import digest, identity_in
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.pki.provided import ProvidedFiles
from rmqcluster.deploy.rollout.model import SIZES
from rmqcluster.deploy.rollout.named_version import SERIES
from rmqcluster.deploy.rollout.rotation import group_of
from rmqcluster.deploy.rollout.tls import parse_stage
from rmqcluster.errors import ConfigurationError

CLUSTER_ID = "CLUSTER_ID"
REDIS_ON = "REDIS_ON"
TLS = "TLS"
TLS_NAMES = "TLS_NAMES"
FILE_BYTES_MAX = 64 * files.MIB
_OF_BACKUPS = tuple(name for setting in table.BACKUP_SETTINGS for name in setting.names)
# Members do not get these.
_FOR_UP = (HOSTS_VARIABLE, CLUSTER_ID, REDIS_ON, TLS, TLS_NAMES, SERIES, *provided.VARIABLES, *_OF_BACKUPS)
_DESTINATION = re.compile(r"(?:\w[\w.-]{0,63}@)?\w[\w.:-]{0,252}", re.ASCII)
_MEMBER = re.compile(r"\w[\w.-]{0,252}", re.ASCII)
_NOT_ON_HOSTS = {
    **dict.fromkeys(("TASKS", "POSTGRES"), "`up` runs no schedulers, workers or PostgreSQL on hosts"),
    "PROXY": "`up` runs no proxy on hosts, but `haproxy` prints a configuration for yours",
    **{variable: f"`up` installs the {name} of this directory" for name, variable in layout.OPERATOR_FILES.items()},
    **dict.fromkeys((table.HOST_ID.name, table.ADVERTISED_HOST.name), "all members would get the same value"),
}


def destinations(text: str) -> tuple[str, ...]:
    """Parse a list of `[USER@]HOST`. Raises ValueError, which says what is allowed."""
    entries = tuple(text.replace(",", " ").split())
    if not entries or not all(map(_DESTINATION.fullmatch, entries)):
        raise ValueError("HOST or USER@HOST, separated by commas; ports and keys belong in ~/.ssh/config")
    for host in map(host_of, entries):
        if ":" in host and not parse.is_ip_address(host):
            raise ValueError("hosts without ports, which belong in ~/.ssh/config")
    if len({host_of(entry).lower() for entry in entries}) < len(entries):
        raise ValueError("each host only once")
    return entries


def members(text: str) -> dict[str, str]:
    """Parse a list of `[MEMBER=][USER@]HOST`, and return each destination with its member's name, or with "".

    Raises ValueError, which says what is allowed.
    """
    pairs = [entry.rpartition("=") for entry in text.replace(",", " ").split()]
    names = [name for name, separator, _ in pairs if separator]
    if not all(map(_MEMBER.fullmatch, names)) or not all(destination for _, _, destination in pairs):
        raise ValueError("MEMBER=HOST for a member that has moved, such as mq1=mq4 for rabbit@mq1")
    if len({name.lower() for name in names}) < len(names):
        raise ValueError("each member only once")
    hosts = destinations(" ".join(destination for _, _, destination in pairs))
    return {destination: name for destination, (name, _, _) in zip(hosts, pairs, strict=True)}


def host_of(destination: str) -> str:
    return destination.rpartition("@")[2]


@dataclass(frozen=True, slots=True)
class HostsProject:
    """The content of the operator's directory. A property raises ConfigurationError if its setting is invalid."""

    directory: Path
    variables: Mapping[str, str] = field(repr=False)
    warnings: tuple[str, ...] = ()

    @classmethod
    def read(cls, directory: Path) -> "HostsProject":
        reader = Reader({}, directory / layout.ENV, lenient=True, strict=True)
        if reader.problems:
            raise ConfigurationError("\n".join(reader.problems))
        return cls(directory, reader.values, tuple(reader.warnings))

    @property
    def cluster_id(self) -> str:
        return self.variables.get(CLUSTER_ID, "")

    @property
    def listed_hosts(self) -> tuple[str, ...]:
        return tuple(self._parsed(HOSTS_VARIABLE, members, ""))

    @property
    def member_names(self) -> dict[str, str]:
        """The names of the members that are not called after their hosts, by destination."""
        return {host: name for host, name in self._parsed(HOSTS_VARIABLE, members, "").items() if name}

    @property
    def size(self) -> int:
        return self._parsed(table.SIZE.name, table.SIZE.parse, str(len(self.listed_hosts)))

    @property
    def hosts(self) -> tuple[str, ...]:
        """The ssh destinations of the wanted members."""
        return self.listed_hosts[: self.size]

    @property
    def redis_on(self) -> str | None:
        """The destination on which `up` runs Redis, or None if the operator has a Redis of their own."""
        wanted_host = host_of(self.variables.get(REDIS_ON, ""))
        names = self.member_names
        return next((host for host in self.hosts if wanted_host in (host_of(host), names.get(host))), None)

    @property
    def tls(self) -> TlsMode:
        if TLS in self.variables:
            return TlsMode(self._parsed(TLS, parse_stage, ""))
        return TlsMode(self._parsed(table.TLS.name, table.TLS.parse, TlsMode.OFF))

    @property
    def tls_names(self) -> list[str]:
        return self._parsed(TLS_NAMES, lambda text: [*map(parse.host, text.replace(",", " ").split())], "")

    @property
    def has_own_certificates(self) -> bool:
        """Whether the operator puts the certificates on the hosts, so that `up` installs none."""
        return table.TLS_CERT.name in self.variables

    @property
    def provides_certificate(self) -> bool:
        """Whether `up` installs the operator's certificate, in place of generated ones."""
        return provided.CERT in self.variables or provided.KEY in self.variables

    @property
    def provided_files(self) -> ProvidedFiles:
        return ProvidedFiles(self.directory, self.variables)

    @property
    def prefix(self) -> str:
        return self._parsed(table.PREFIX.name, table.PREFIX.parse, str(table.PREFIX.default))

    @property
    def identity(self) -> dict[str, str]:
        """The settings that say what a member is called, and where its data and its RabbitMQ are."""
        return identity_in(self.member_settings)

    def identity_as(self, name: str) -> dict[str, str]:
        """Return the identity of the member with this name, on whichever host. With "", it is called after its host."""
        prefix = self.variables.get(table.NODENAME.name, "rabbit")
        return self.identity | ({table.NODENAME.name: f"{prefix}@{name}"} if name else {})

    @property
    def member_settings(self) -> dict[str, str]:
        settings = {name: value for name, value in self.variables.items() if name not in _FOR_UP}
        if table.MNESIA_BASE.name in settings:  # the directory above it may be root's, and the tools look for it here
            settings.setdefault(table.BROKER_HOME.name, str(layout.BROKER_HOME))
        return settings

    @property
    def fingerprints(self) -> dict[str, str]:
        """A hash of each secret, by its variable."""
        return {
            name: digest(f"{self.cluster_id} {name} {value}".encode())[:16]
            for name, value in self.variables.items()
            if group_of(name)
        }

    def read_files(self) -> dict[str, bytes]:
        """Return those of RabbitMQ's files that the directory has."""
        paths = (self.directory / name for name in layout.OPERATOR_FILES)
        return {
            path.name: files.read_bytes(path, FILE_BYTES_MAX) for path in paths if path.exists() or path.is_symlink()
        }

    def check(self) -> None:
        """Raise ConfigurationError if `.env` cannot be deployed. The hosts check the members' own settings."""
        if problems := [*self._host_problems(), *self._setting_problems()]:
            raise ConfigurationError("\n".join(f"{layout.ENV}: {problem}" for problem in problems))

    def _host_problems(self) -> Iterator[str]:
        if not self.cluster_id:
            init = Command.naming("init", hosts=",".join(self.variables[HOSTS_VARIABLE].replace(",", " ").split()))
            yield f"{CLUSTER_ID} is missing. Put it back or, for a new cluster, type:  {init}"
        if self.size not in SIZES:
            yield f"a cluster has 1, 3, 5 or 7 members, not {self.size}. Correct {HOSTS_VARIABLE} or {table.SIZE.name}"
        elif self.size > len(self.listed_hosts):
            yield f"{self.size} members need as many hosts. Add the others to {HOSTS_VARIABLE}"
        own_redis = self.variables.keys() & {table.REDIS_HOST.name, table.REDIS_HOST_FILE.name, *table.REDIS_URL.names}
        if bool(own_redis) == (REDIS_ON in self.variables):
            yield f"set either {REDIS_ON}, the host on which `up` runs Redis, or REDIS_HOST or REDIS_URL for your own"
        elif not own_redis and self.redis_on is None:
            yield f"{REDIS_ON} is not a member's host. Give one of {', '.join(map(host_of, self.hosts))}"
        elif not own_redis and table.REDIS_PASS.name not in self.variables:
            yield f"{REDIS_ON} needs a password. Set {table.REDIS_PASS.name}"

    def _setting_problems(self) -> Iterator[str]:
        for name, value in self.member_settings.items():
            if name in _NOT_ON_HOSTS:
                yield f"remove {name}: {_NOT_ON_HOSTS[name]}"
            elif name in (table.REDIS_PORT.name, table.REDIS_USER.name, table.REDIS_TLS.name) and self.redis_on:
                yield f"remove {name}: `up` chooses it for the Redis of {REDIS_ON}"
            elif not re.fullmatch(r"[A-Za-z_]\w*", name, re.ASCII) or re.search(r"[\r\n]", value):
                yield f"{printable(name, 60)} cannot be passed on. Give a plain name, and a value of one line"
        for name in provided.VARIABLES:
            if name in self.variables and self.has_own_certificates:
                yield f"remove {name} or {table.TLS_CERT.name}: the PEM files are either here, or on the hosts"
        if "@" in self.variables.get(table.NODENAME.name, ""):
            yield f"{table.NODENAME.name} is the same for all members. Leave out the @ and the host"

    def _parsed(self, name: str, parser: Parser[T], default: str) -> T:
        try:
            return parser(self.variables.get(name, default))
        except ValueError as allowed:
            raise ConfigurationError(f"{layout.ENV}: {name} is not valid; give {allowed}") from None
