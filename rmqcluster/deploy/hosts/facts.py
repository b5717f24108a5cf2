"""What a host reports about itself, and the records that `up` keeps on it. Pure."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.relocation.copies import DataCopy

FileSet = Mapping[str, bytes]  # contents by the names in `layout`; a file that does not exist is left out
_IDENTITY = (table.NODENAME, table.USE_LONGNAME, table.MNESIA_BASE, table.BROKER_HOME, table.RABBITMQ_DIR)


def identity_in(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that say what a member is called, and where its data and its RabbitMQ are."""
    return {row.name: settings[row.name] for row in _IDENTITY if row.name in settings}


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


@dataclass(frozen=True, slots=True)
class UnitState:
    """What systemd says about a service."""

    state: str = "inactive"
    invocation: str = ""  # changes with each start
    restarts: int = 0  # the automatic ones since it was last started by a command

    @property
    def runs(self) -> bool:
        return self.state == "active"

    @property
    def is_stopped(self) -> bool:
        """Whether it stays down until somebody starts it."""
        return self.state in ("inactive", "failed")


@dataclass(frozen=True, slots=True)
class HostPython:
    """What decides which compiled libraries run with a host's Python."""

    version: str  # such as 3.11
    machine: str
    glibc_minor: int  # 36 for glibc 2.36, and 0 without glibc


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """What a later command needs to know, on whichever machine it runs. Every host has a copy."""

    cluster_id: str = ""
    serial: int = 0  # the copy with the highest one counts
    hosts: Mapping[str, str] = field(default_factory=dict)  # name -> ssh destination, also of those that are leaving
    intent: str = ""
    secrets: Mapping[str, str] = field(default_factory=dict)  # their fingerprints after the last complete change
    replaced_secrets: Sequence[str] = ()  # the fingerprints of earlier values


@dataclass(frozen=True, slots=True)
class StartRecord:
    """How `up` last started a member. The defaults describe a member that it has never started."""

    revision: str = "by hand"
    digests: Mapping[str, str] = field(default_factory=dict)  # of the files that it wrote
    version: str | None = None  # of the RabbitMQ that was installed then


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The state of one host at one moment."""

    node: str  # the node name that a member has here with the wanted settings
    python: str
    interpreter: HostPython
    needs: Sequence[str]  # what the operator has to install
    installed_version: str | None
    disk_version: str | None  # of the RabbitMQ that last booted here
    has_data: bool
    other_nodes: Sequence[str]  # the other node names that have data here
    files: FileSet = field(repr=False)
    settings: Mapping[str, str] = field(repr=False)  # those in its `.env`
    has_expired_certificate: bool
    member: UnitState
    package_broker: UnitState
    redis: UnitState
    redis_server: Sequence[str]  # the installed program and its user, or nothing
    redis_files: FileSet = field(repr=False)
    redis_host: str  # where its member looks for the Redis that `up` runs
    backup: UnitState
    backup_files: FileSet = field(repr=False)
    sealed_fingerprint: str  # of the operator's directory, as the backup service has it
    cluster: ClusterRecord
    start: StartRecord
    is_moving: bool = False  # the wanted settings have its data copied to another directory
    own_name: str = ""  # the host's, if its member has moved here and is called otherwise
    data: DataCopy = field(default_factory=DataCopy)
    aliases: Mapping[str, Sequence[str]] = field(default_factory=dict)  # the addresses of moved members, by name

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> "HostFacts":
        """Build the facts from an agent's answer. Fields that a later release has added to a record are ignored."""
        values = {**document, "data": DataCopy.from_json(document["data"])}
        values["interpreter"] = HostPython(**document["interpreter"])
        for name in ("member", "package_broker", "redis", "backup"):
            values[name] = UnitState(**document[name])
        for name, record in (("cluster", ClusterRecord), ("start", StartRecord)):
            known = {known_field.name for known_field in fields(record)}
            values[name] = record(**{key: value for key, value in document[name].items() if key in known})
        return cls(**values)

    @property
    def name(self) -> str:
        """The name by which the other members reach this host's member."""
        return self.node.partition("@")[2]

    @property
    def host_name(self) -> str:
        """The name of the host itself, which resolves to it wherever its member is."""
        return self.own_name or self.name

    @property
    def is_installed(self) -> bool:
        return layout.ENV in self.files and layout.UNIT in self.files

    @property
    def is_installed_by_hand(self) -> bool:
        return self.is_installed and not self.start.digests

    @property
    def edited_files(self) -> list[str]:
        """The files that are no longer as `up` wrote them."""
        written = self.start.digests
        present = {name: digest(content) for name, content in self.files.items()}
        return [name for name in layout.MEMBER_FILES if written and written.get(name) != present.get(name)]

    @property
    def version(self) -> str | None:
        """The version of RabbitMQ that its member runs. The disk records a new one only some time after the start."""
        if self.start.version == self.installed_version:
            return self.installed_version
        return self.disk_version or self.start.version

    @property
    def reader(self) -> Reader:
        return Reader(self.settings, None, lenient=True)

    @property
    def tls(self) -> TlsMode:
        return TlsMode(self.reader.value(table.TLS))
