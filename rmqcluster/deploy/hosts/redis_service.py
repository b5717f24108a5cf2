"""Configures the Redis that `up` runs on one of the hosts, beside any that the host's package runs.

Its configuration follows from the settings of its *clients*: those that are wanted, and those that members still run
with. So during a change it accepts both passwords and has both ports, and afterwards only the new ones.
"""

from collections.abc import Mapping, Sequence

from rmqcluster import assets
from rmqcluster.base.config import table
from rmqcluster.cluster.store.keys import rights
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts, digest

NAME = "Redis service"  # in a plan; no host can have this name
USER = "rmqcluster"
PORT = 15679
TLS_PORT = 15678
_UNIT = """\
[Unit]
Description=Redis that coordinates rmqcluster's members
After=network.target
StartLimitIntervalSec=0

[Service]
WorkingDirectory={directory}
ExecStartPre=-/bin/sh {repair}
ExecStart={program} {configuration}
User={user}
StateDirectory={data}
StateDirectoryMode=0700
Restart=always
RestartSec=2
CapabilityBoundingSet=
NoNewPrivileges=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectHome=yes
ProtectSystem=strict

[Install]
WantedBy=multi-user.target
"""
# These shell commands let a Redis of ours start after a torn write, which it would otherwise refuse for ever. They run
# in its data directory, and keep the damaged files beside the repaired ones. Whatever is cut off is disposable: the
# members notice an older or empty Redis, and fill it again. `image/redis-start.sh` has a generated copy.
REPAIR = """\
manifest=appendonlydir/appendonly.aof.manifest
is_sound() { grep -q '^file ' $manifest && redis-check-aof $manifest; }
if [ -e $manifest ] && command -v redis-check-aof >/dev/null && ! is_sound; then
  rm -rf appendonlydir.damaged
  cp -a appendonlydir appendonlydir.damaged || true
  echo y | redis-check-aof --fix $manifest && is_sound || rm -r appendonlydir
fi"""


def client_settings(*, uses_tls: bool) -> dict[str, str]:
    """Return a member's settings for this Redis. Its host is in a file, so that it can move without their restart."""
    return {
        table.REDIS_HOST_FILE.name: str(layout.REDIS_HOST_FILE),
        table.REDIS_PORT.name: str(TLS_PORT if uses_tls else PORT),
        table.REDIS_TLS.name: str(uses_tls).lower(),
        table.REDIS_USER.name: USER,
    }


def files_for(host: HostFacts, clients: Sequence[Mapping[str, str]], prefix: str, certificate: bytes) -> FileSet:
    """Return the files of a Redis on this host that accepts clients with any of these settings."""
    program, user = host.redis_server
    passwords = filter(None, (client.get(table.REDIS_PASS.name) for client in clients))
    hashes = sorted({f"#{digest(password.encode())}" for password in passwords})
    ports = sorted({client.get(table.REDIS_PORT.name, "") for client in clients} & {str(PORT), str(TLS_PORT)})
    shipped = (assets.ROOT / layout.REDIS_CONF).read_text().splitlines()
    lines = [
        *(line for line in shipped if line and not line.startswith(("#", "dir "))),
        f"dir {layout.REDIS_DATA}",
        f"port {PORT if str(PORT) in ports else 0}",
        # Nobody can log in as the default user, but Redis replays its log with that user's rights.
        "user default off resetpass ~* &* +@all",
        f"user {USER} on {' '.join(hashes)} ~{prefix}:* {rights()}",
    ]
    access = [*hashes, *ports, prefix]
    files = {}
    if str(TLS_PORT) in ports:
        pem_file = layout.REDIS_FILES[layout.REDIS_CERTIFICATE].path
        lines += [
            f"tls-port {TLS_PORT}",
            f"tls-cert-file {pem_file}",
            f"tls-key-file {pem_file}",
            "tls-auth-clients no",
        ]
        access.append(digest(certificate))
        files[layout.REDIS_CERTIFICATE] = certificate
    unit = _UNIT.format(
        program=program,
        configuration=layout.REDIS_FILES[layout.REDIS_CONF].path,
        repair=layout.REDIS_FILES[layout.REDIS_REPAIR].path,
        user=user,
        directory=layout.REDIS_DATA,
        data=layout.REDIS_DATA.name,
    )
    return files | {
        layout.REDIS_CONF: "\n".join([*lines, ""]).encode(),
        layout.REDIS_ACCESS: "\n".join([*access, ""]).encode(),
        layout.REDIS_REPAIR: f"{REPAIR}\n".replace("redis-check", f"{user}-check").encode(),
        layout.REDIS_UNIT: unit.encode(),
    }


def accepts_all(present: FileSet, wanted: FileSet) -> bool:
    """Tell whether a Redis with the `present` files accepts every client that one with the `wanted` files would."""
    return set(wanted[layout.REDIS_ACCESS].split()) <= set(present.get(layout.REDIS_ACCESS, b"").split())
