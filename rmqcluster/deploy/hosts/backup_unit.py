"""Works out the files of the backup service on one host. Pure.

The service has a user of its own, so a broker cannot read the storage's login, and the service cannot write to a
broker's data. Its files belong to root, and systemd hands it copies of the secret ones as *credentials*.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from rmqcluster.base.config import backup_service, env_file, table
from rmqcluster.base.config.accounts import ACCOUNTS
from rmqcluster.base.config.host_settings import CREDENTIAL
from rmqcluster.base.config.settings import Setting
from rmqcluster.base.config.variables import HARMLESS
from rmqcluster.cluster.core.hosts import MEMBERS_VARIABLE
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts, digest
from rmqcluster.deploy.hosts.libraries import Libraries
from rmqcluster.deploy.hosts.release import PackedRelease
from rmqcluster.deploy.hosts.systemd import quoted_path
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.directory import DirectoryDestination

_CREDENTIALS = PurePosixPath("/run/credentials", layout.BACKUP_UNIT)
_HEADING = b"# Written by `rmqcluster up`, which replaces any edit. Edit the .env in the cluster's directory instead.\n"
_TLS_FILES = (table.TLS_CA.name, table.TLS_CERT.name, table.TLS_KEY.name)
# What the service gets of its member's settings: enough to reach the brokers and the task database.
_OF_MEMBER: tuple[Setting[Any], ...] = (
    *(table.USE_LONGNAME, table.ERLANG_COOKIE, table.RABBITMQ_DIR, table.TLS, table.TLS_CA, table.TLS_CERT),
    *(table.TLS_KEY, table.EPMD_PORT, table.MANAGEMENT_PORT, table.MANAGEMENT_TLS_PORT, table.VHOST),
    table.HTTP_BIND,  # The other hosts read its local points at the address at which they reach its supervisor.
    *ACCOUNTS[0].settings,
    *(table.DATABASE_URL, *(row for row in table.TASK_SETTINGS if row.name.startswith("POSTGRES_"))),
)
_UNIT = """\
# Written by `rmqcluster up`. Change it with `systemctl edit rmqcluster-backup`.

[Unit]
Description=Restore points of rmqcluster
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0
RequiresMountsFor={directory}

[Service]
Type=notify
ExecStart={launcher} backup-service
User={user}
# For rabbitmq.conf, which may say how the brokers are reached.
SupplementaryGroups=rabbitmq
SyslogIdentifier=rmqcluster-backup
{credentials}
StateDirectory={state}
StateDirectoryMode=0700
RuntimeDirectory=rmqcluster-backup
RuntimeDirectoryMode=0700
Environment=TMPDIR=/run/rmqcluster-backup
UMask=0077

KillMode=mixed
Restart=always
RestartSec=5
RestartPreventExitStatus=64 78
RuntimeMaxSec={lifetime}

# The broker on this host comes first.
MemoryMax=1G
OOMScoreAdjust=500
Nice=5

# MemoryDenyWriteExecute would stop Erlang's JIT.
ProtectSystem=strict
ReadWritePaths={directory}
ProtectHome={protects_home}
NoNewPrivileges=yes
CapabilityBoundingSet=
LimitCORE=0
LockPersonality=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""
# A credential is read only at a start, and the operator's own certificates may be renewed at any time.
_LIFETIME_WITH_OWN_CERTIFICATES = "6h"


def local_repository(keys: BackupKeys) -> str:
    """Return where a host keeps the local points of this key. Those of a lost key are thus not in a new one's way."""
    return str(layout.LOCAL_POINTS / keys.points.fingerprint)


@dataclass(frozen=True, slots=True, repr=False)
class BackupUnit:
    """What the service is to be like on all hosts."""

    release: PackedRelease
    variables: Mapping[str, str]  # of the operator's `.env`
    member_settings: Mapping[str, str]
    nodes: Sequence[str]
    keys: BackupKeys
    destination: BackupDestination | None
    destination_key: bytes = b""  # the content of its key file

    @property
    def directory(self) -> str:
        """The path of a destination that is a directory on the hosts, or ""."""
        return str(self.destination) if isinstance(self.destination, DirectoryDestination) else ""

    def libraries(self, host: HostFacts) -> Libraries:
        is_needed = {
            "pyrage": True,
            **dict.fromkeys(self.destination.LIBRARIES if self.destination else (), True),
            "psycopg": any(name.startswith(("POSTGRES_", table.DATABASE_URL.name)) for name in self.member_settings),
        }
        return Libraries(tuple(module for module in is_needed if is_needed[module]), host.interpreter)

    def files_of(self, host: HostFacts, member_files: FileSet) -> dict[str, bytes]:
        """Return the files whose change needs a restart of the service. `member_files` are those of its member."""
        settings = self._settings(host)
        # These files are on the host already, but not readable for the service's user.
        secret_files = [name for row in _OF_MEMBER for name in row.names[1:]]
        sources = {name: settings[name] for name in (*_TLS_FILES, *secret_files) if name in settings}
        files = {layout.BACKUP_KEY: self.keys.without_directory_key().as_text().encode()}
        sources[f"{backup_service.IDENTITY.name}_FILE"] = str(layout.BACKUP_FILES[layout.BACKUP_KEY].path)
        if self.destination and self.destination.KEY_FILE:
            files[layout.BACKUP_SSH_KEY] = self.destination_key
            sources[self.destination.KEY_FILE.name] = str(layout.BACKUP_FILES[layout.BACKUP_SSH_KEY].path)
        settings |= {name: str(_CREDENTIALS / name) for name in sources}
        issued = {name: digest(member_files[name]) for name in (layout.CA, layout.CERTIFICATE) if name in member_files}
        has_own_certificates = table.TLS_CERT.name in settings and not issued
        return files | {
            layout.BACKUP_ENV: env_file.with_values(_HEADING, layout.BACKUP_ENV, settings),
            layout.BACKUP_CERTIFICATES: json.dumps(issued).encode(),
            layout.BACKUP_LAUNCHER: self.release.launcher(host.python, self.libraries(host).directory),
            layout.BACKUP_UNIT: self._unit(sources, has_own_certificates).encode(),
        }

    def _settings(self, host: HostFacts) -> dict[str, str]:
        inherited = {name for row in _OF_MEMBER for name in row.names} | HARMLESS
        own = {row.name for row in table.BACKUP_SETTINGS if row.services}
        return {
            **{name: value for name, value in self.member_settings.items() if name in inherited},
            **{name: value for name, value in self.variables.items() if name in own},
            table.NODENAME.name: host.node,
            MEMBERS_VARIABLE: ",".join(self.nodes),
            backup_service.HOST.name: host.host_name,
            backup_service.VOLUME.name: local_repository(self.keys),
            backup_service.SEALED_DIRECTORY.name: str(layout.SEALED_DIRECTORY),
        }

    def _unit(self, sources: Mapping[str, str], has_own_certificates: bool) -> str:
        credentials = {CREDENTIAL: str(layout.BACKUP_FILES[layout.BACKUP_ENV].path), **sources}
        lines = (f"LoadCredential={name}:{path.replace('%', '%%')}" for name, path in credentials.items())
        return _UNIT.format(
            launcher=layout.BACKUP_FILES[layout.BACKUP_LAUNCHER].path,
            user=layout.BACKUP_USER,
            credentials="\n".join(lines),
            state=layout.LOCAL_POINTS.relative_to("/var/lib"),
            directory=quoted_path(self.directory) if self.directory else "",
            protects_home="no" if self.directory.startswith(("/home/", "/root/")) else "yes",
            lifetime=_LIFETIME_WITH_OWN_CERTIFICATES if has_own_certificates else "infinity",
        )
