"""Erlang distribution over mutual TLS: the same options for the broker, its tools and our queries.

The tools get them as flags, so that a container without the member's volume can use them. The broker gets a file, since
RabbitMQ 4.3 garbles such flags when it looks for its peers.
"""

import re
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.config.variables import ARGUMENTS, ENV_FILE
from rmqcluster.broker.conf.operator_conf import read_text
from rmqcluster.broker.erlang import quoted
from rmqcluster.errors import ConfigurationError

TOOL_ARGUMENTS = "RABBITMQ_CTL_ERL_ARGS"
_PROTOCOL, _OPTIONS_FILE = ("-proto_dist", "inet_tls"), "distribution.config"
_OWN_PROTOCOL = re.compile(r"^[^#\n]*?(-proto_dist|-ssl_dist_opt)", re.MULTILINE)
_TOOL_LINE = re.compile(r"^[ \t]*(export\s+)?(RABBITMQ_)?CTL_ERL_ARGS=.*", re.MULTILINE)
_PLAIN_PATH = re.compile(r"[\w/.@+,:=-]+", re.ASCII)  # RabbitMQ's scripts split and expand what they pass to Erlang


def _options(tls: TlsSettings) -> dict[str, dict[str, Path | str]]:
    """Each side verifies the other's certificate, and the caller also the host in the node name. None unless `only`."""
    if not tls.is_only or tls.ca is None or tls.cert is None:
        return {}
    shared: dict[str, Path | str] = {"cacertfile": tls.ca, "certfile": tls.cert, "keyfile": tls.key or tls.cert}
    shared["verify"] = "verify_peer"
    return {"server": shared | {"fail_if_no_peer_cert": "true"}, "client": shared}


def flags(tls: TlsSettings) -> list[str]:
    """For the tools."""
    each = [f"-ssl_dist_opt {side}_{name} {value}" for side, of in _options(tls).items() for name, value in of.items()]
    return " ".join((*_PROTOCOL, *each)).split() if each else []


def for_broker(tls: TlsSettings, directory: Path) -> list[str]:
    """Its flags, after writing their file into `directory`. Raises OSError."""

    def pairs(options: dict[str, Path | str]) -> str:
        terms = {name: quoted(str(value)) if isinstance(value, Path) else value for name, value in options.items()}
        return ", ".join(f"{{{name}, {term}}}" for name, term in terms.items())

    sides = [f"{{{side}, [{pairs(options)}]}}" for side, options in _options(tls).items()]
    if not sides:
        return []
    write_file(directory / _OPTIONS_FILE, f"[{', '.join(sides)}].\n".encode())
    return [*_PROTOCOL, "-ssl_dist_optfile", str(directory / _OPTIONS_FILE)]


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
