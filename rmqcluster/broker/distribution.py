"""Erlang distribution over mutual TLS: the same flags for the broker, its tools and our queries.

They need no generated file, so a container without the member's volume can use them, too.
"""

import re
from pathlib import Path

from rmqcluster.broker.operator_conf import read_text
from rmqcluster.config import table
from rmqcluster.config.settings import Settings, TlsSettings
from rmqcluster.config.variables import ARGUMENTS, ENV_FILE
from rmqcluster.errors import ConfigurationError

TOOL_ARGUMENTS = "RABBITMQ_CTL_ERL_ARGS"
_OWN_PROTOCOL = re.compile(r"^[^#\n]*?(-proto_dist|-ssl_dist_opt)", re.MULTILINE)
_TOOL_LINE = re.compile(r"^\s*(export\s+)?(RABBITMQ_)?CTL_ERL_ARGS=.*", re.MULTILINE)
_PLAIN_PATH = re.compile(r"[\w/.@+,:=-]+", re.ASCII)  # RabbitMQ's scripts split and expand what they pass to Erlang


def flags(tls: TlsSettings) -> list[str]:
    """Each side verifies the other's certificate, and the caller also the host in the node name. None unless `only`."""
    if not tls.is_only or tls.ca is None or tls.cert is None:
        return []
    shared = {"cacertfile": tls.ca, "certfile": tls.cert, "keyfile": tls.key or tls.cert, "verify": "verify_peer"}
    options = [f"{side}_{name} {value}" for side in ("server", "client") for name, value in shared.items()]
    # A flag for each: the replication of streams reads them, too, and crashes the broker on several in one.
    each = (f"-ssl_dist_opt {option}" for option in (*options, "server_fail_if_no_peer_cert true"))
    return " ".join(("-proto_dist inet_tls", *each)).split()


def tool_arguments(tls: TlsSettings, given: str = "") -> str:
    """RABBITMQ_CTL_ERL_ARGS with these flags, once: Erlang falls back to plain TCP if it gets two protocols."""
    ours = " ".join(flags(tls))
    return given if ours in given else f"{given} {ours}".strip()


def check(settings: Settings) -> None:
    """Raises ConfigurationError if the flags would not take effect."""
    tls, variables = settings.tls, dict(settings.variables)
    if not tls.is_only:
        return
    problems = [
        f"{setting.name}: Erlang cannot be given {path}; use a path of letters, digits and / . _ -"
        for setting, path in ((table.TLS_CA, tls.ca), (table.TLS_CERT, tls.cert), (table.TLS_KEY, tls.key))
        if path is not None and not _PLAIN_PATH.fullmatch(str(path))
    ]
    given = {name: text for name, text in variables.items() if name in ARGUMENTS}
    given[TOOL_ARGUMENTS] = given.get(TOOL_ARGUMENTS, "").replace(" ".join(flags(tls)), "")
    file = Path(variables.get("RABBITMQ_CONF_ENV_FILE", ENV_FILE))
    if file.is_file():  # its line for the tools only serves the operator: our variable wins
        given[str(file)] = _TOOL_LINE.sub("", read_text(file))
    problems += [
        f"{place}: {found[1]} is refused; RMQCLUSTER_TLS=only sets up TLS between brokers itself: remove it"
        for place, text in given.items()
        if (found := _OWN_PROTOCOL.search(text))
    ]
    if problems:
        raise ConfigurationError("\n".join(problems))
