"""Builds the environment variables for the broker and for its command-line tools.

Only variables on an allow-list are passed on, so that none of rmqcluster's secrets leaks. The broker needs none of
those: it reads the Erlang cookie from its file, and gets its accounts through definitions.
"""

import re
from collections.abc import Mapping
from pathlib import Path

from rmqcluster.base.config.keyring import KEYRING_FILE, KEYRING_VARIABLE
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.variables import HARMLESS, SERVER_ONLY
from rmqcluster.broker.conf import distribution
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.erlang import READ_BUFFER

# Linux's numbers for the protocol level and the socket option.
_TCP = 6
_TCP_USER_TIMEOUT = 18
# The general variables that are inherited.
_OF_EVERY_PROGRAM = re.compile(r"^(PATH|LANG|LC_[A-Z]+|TZ|TMPDIR|SSL_CERT_(FILE|DIR))$")
# Brokers agree through an Erlang process group (pg) on which of them runs each shovel and federation link. If
# RabbitMQ starts the pg server itself, that server ends with the first virtual host. Then no broker takes over a
# lost member's links, and the next member to boot starts them again. So Erlang's kernel starts it instead.
_START_PG = "-kernel start_pg true"


def tool_environment(settings: Settings, inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for `rabbitmqctl` and similar tools.

    It names the node in RABBITMQ_NODENAME, because on RabbitMQ 4.x the `-n` option breaks reading from standard input.
    """
    environment = {name: value for name, value in inherited.items() if _OF_EVERY_PROGRAM.match(name)}
    environment |= {name: value for name, value in settings.variables if name in HARMLESS}
    environment.setdefault("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    if settings.tls.is_only:
        name = distribution.TOOL_ARGUMENTS
        environment[name] = distribution.tool_arguments(settings.tls, environment.get(name, ""))
    if "." in settings.host:  # Erlang refuses a dot in a short node name.
        environment["RABBITMQ_USE_LONGNAME"] = "true"
    return environment | {
        "HOME": str(settings.paths.home),
        "ERL_CRASH_DUMP_SECONDS": "0",  # turns off crash dumps, which can contain secrets
        "ERL_EPMD_PORT": str(settings.epmd_port),
        "RABBITMQ_NODENAME": settings.node,
        "RABBITMQ_MNESIA_BASE": str(settings.paths.mnesia_base),  # for tools that work on a stopped node
    }


def broker_environment(
    settings: Settings, inherited: Mapping[str, str], conf_directory: Path, notify_socket: str | None
) -> dict[str, str]:
    """Return the environment for `rabbitmq-server`, with the configuration that was written to `conf_directory`.

    The broker reports its readiness to `notify_socket`, as it would to systemd. RUNNING_UNDER_SYSTEMD makes the start
    script exec the Erlang VM, so that signals reach the VM, and RabbitMQ 3.10 exits with its real status.
    """
    environment = tool_environment(settings, inherited)
    environment |= {name: value for name, value in settings.variables if name in SERVER_ONLY}
    # The operator's flags come first, because Erlang uses the first of two values for the same parameter.
    flags = environment.get("ERL_AFLAGS", ""), _link_options(settings), _START_PG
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


def _link_options(settings: Settings) -> str:
    """Return the Erlang flags that set the read buffer and TCP_USER_TIMEOUT on links between brokers.

    The timeout closes the link to a peer whose host acknowledges nothing, and Linux takes 0 as no limit. A host that
    loses power closes no connection, and RabbitMQ alone takes 6 to 16 s to notice that. The timeout does not find a
    frozen broker, whose kernel goes on acknowledging until its buffers are full.
    """
    timeout = f"{{raw,{_TCP},{_TCP_USER_TIMEOUT},<<{round(settings.peer_timeout_seconds * 1000)}:32/native>>}}"
    options = f"[{READ_BUFFER},{timeout}]"
    return f"-kernel inet_dist_listen_options {options} inet_dist_connect_options {options}"
