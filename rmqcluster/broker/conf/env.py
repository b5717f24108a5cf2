"""The environment of the broker and of its tools: made from an allow-list, so that no secret of ours leaks.

The cookie is in its file; accounts come from definitions.
"""

import re
from collections.abc import Mapping
from pathlib import Path

from rmqcluster.base.config.keyring import KEYRING_FILE, KEYRING_VARIABLE
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.variables import HARMLESS, SERVER_ONLY
from rmqcluster.broker.conf import distribution
from rmqcluster.broker.conf import generated as conf

_TCP, _TCP_USER_TIMEOUT = 6, 18  # as Linux numbers them
_OF_EVERY_PROGRAM = re.compile(r"^(PATH|LANG|LC_[A-Z]+|TZ|TMPDIR|SSL_CERT_(FILE|DIR))$")
# Members agree through a process group on who runs each shovel and federation link. Left to RabbitMQ, the server of
# those groups ends with the first virtual host. Then nobody takes over, and the next member to boot starts them again.
_START_PG = "-kernel start_pg true"


def tool_environment(settings: Settings, inherited: Mapping[str, str]) -> dict[str, str]:
    """For `rabbitmqctl` and similar tools; the node is chosen here, because a `-n` switch breaks stdin on 4.x."""
    passed = {name: value for name, value in inherited.items() if _OF_EVERY_PROGRAM.match(name)}
    passed |= {name: value for name, value in settings.variables if name in HARMLESS}
    passed.setdefault("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    if settings.tls.is_only:
        name = distribution.TOOL_ARGUMENTS
        passed[name] = distribution.tool_arguments(settings.tls, passed.get(name, ""))
    if "." in settings.host:  # Erlang refuses a dot in short names
        passed["RABBITMQ_USE_LONGNAME"] = "true"
    return passed | {
        "HOME": str(settings.paths.home),
        "ERL_CRASH_DUMP_SECONDS": "0",  # a dump can hold secrets
        "ERL_EPMD_PORT": str(settings.epmd_port),
        "RABBITMQ_NODENAME": settings.node,
        "RABBITMQ_MNESIA_BASE": str(settings.paths.mnesia_base),  # for tools that work on a stopped node
    }


def broker_environment(
    settings: Settings, inherited: Mapping[str, str], conf_directory: Path, notify_socket: str | None
) -> dict[str, str]:
    """For `rabbitmq-server`.

    RUNNING_UNDER_SYSTEMD makes its script exec the VM: signals reach it, and 3.10 exits with its real status.
    """
    environment = tool_environment(settings, inherited)
    environment |= {name: value for name, value in settings.variables if name in SERVER_ONLY}
    flags = environment.get("ERL_AFLAGS", ""), _peer_timeout(settings), _START_PG  # of two, Erlang takes the first
    environment |= {
        **conf.variables(conf_directory, settings),
        "RABBITMQ_NODE_PORT": str(settings.amqp_port),
        KEYRING_VARIABLE: str(settings.paths.home / KEYRING_FILE),
        "RUNNING_UNDER_SYSTEMD": "true",
        "ERL_AFLAGS": " ".join(flags).strip(),
    }
    if notify_socket is not None:
        environment["NOTIFY_SOCKET"] = notify_socket
    return environment


def _peer_timeout(settings: Settings) -> str:
    """Erlang flags that close the connection to a peer whose host acknowledges nothing. Linux takes 0 as no limit.

    A host without power closes no connection, and RabbitMQ's own means take 6 to 16 s to notice it. The kernel of a
    frozen broker still acknowledges, until its buffers are full.
    """
    options = f"[{{raw,{_TCP},{_TCP_USER_TIMEOUT},<<{round(settings.peer_timeout_seconds * 1000)}:32/native>>}}]"
    return f"-kernel inet_dist_listen_options {options} inet_dist_connect_options {options}"
