"""Sets up mutual TLS for Erlang distribution, the protocol between brokers, when RMQCLUSTER_TLS is `only`.

The broker, its command-line tools and rmqcluster's own queries all use the same options. The tools get them as flags,
so that they also work in a container without the member's volume. The broker gets a file, because RabbitMQ 4.3 garbles
such flags when it looks for its peers.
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
_PROTOCOL = ("-proto_dist", "inet_tls")
_OPTIONS_FILE = "distribution.config"
# Finds the operator's own flags for distribution, outside of comments.
_OWN_PROTOCOL = re.compile(r"^[^#\n]*?(-proto_dist|-ssl_dist_opt)", re.MULTILINE)
# Finds the line of rabbitmq-env.conf that sets the tools' flags.
_TOOL_LINE = re.compile(r"^[ \t]*(export\s+)?(RABBITMQ_)?CTL_ERL_ARGS=.*", re.MULTILINE)
# Only such paths are safe, because RabbitMQ's shell scripts split and expand the flags that they pass to Erlang.
_PLAIN_PATH = re.compile(r"[\w/.@+,:=-]+", re.ASCII)


def _options(tls: TlsSettings) -> dict[str, dict[str, Path | str]]:
    """Return the TLS options for the "server" and the "client" side of a link, or nothing unless TLS is `only`.

    Each side verifies the other's certificate, and the client also checks it against the host in the node name.
    """
    if not tls.is_only or tls.ca is None or tls.cert is None:
        return {}
    shared: dict[str, Path | str] = {"cacertfile": tls.ca, "certfile": tls.cert, "keyfile": tls.key or tls.cert}
    shared["verify"] = "verify_peer"
    return {"server": shared | {"fail_if_no_peer_cert": "true"}, "client": shared}


def flags(tls: TlsSettings) -> list[str]:
    """Return the Erlang flags with which a tool reaches a broker over TLS, or none if distribution is unencrypted."""
    option_flags = [
        f"-ssl_dist_opt {side}_{name} {value}"
        for side, options in _options(tls).items()
        for name, value in options.items()
    ]
    return " ".join((*_PROTOCOL, *option_flags)).split() if option_flags else []


def for_broker(tls: TlsSettings, directory: Path) -> list[str]:
    """Write the options into a file in `directory`, and return the Erlang flags that make the broker use it.

    If distribution is unencrypted, there is no file and no flag. Raises OSError if the file cannot be written.
    """

    def pairs(options: dict[str, Path | str]) -> str:
        terms = {name: quoted(str(value)) if isinstance(value, Path) else value for name, value in options.items()}
        return ", ".join(f"{{{name}, {term}}}" for name, term in terms.items())

    sides = [f"{{{side}, [{pairs(options)}]}}" for side, options in _options(tls).items()]
    if not sides:
        return []
    write_file(directory / _OPTIONS_FILE, f"[{', '.join(sides)}].\n".encode())
    return [*_PROTOCOL, "-ssl_dist_optfile", str(directory / _OPTIONS_FILE)]


def tool_arguments(tls: TlsSettings, given: str = "") -> str:
    """Return the value for RABBITMQ_CTL_ERL_ARGS: the existing value `given`, plus our flags unless it has them.

    The flags must not appear twice, because Erlang falls back to plain TCP if it gets two protocols.
    """
    tls_flags = " ".join(flags(tls))
    return given if tls_flags in given else f"{given} {tls_flags}".strip()


def check(settings: Settings) -> None:
    """Check that our flags for TLS between brokers will take effect. It does nothing unless TLS is `only`.

    Raises ConfigurationError if the path of a TLS file has unsafe characters, or if the operator sets such flags too,
    in a variable or in rabbitmq-env.conf.
    """
    tls = settings.tls
    variables = dict(settings.variables)
    if not tls.is_only:
        return
    problems = [
        f"{setting.name}: Erlang cannot be given {path}; use a path of letters, digits and / . _ -"
        for setting, path in ((table.TLS_CA, tls.ca), (table.TLS_CERT, tls.cert), (table.TLS_KEY, tls.key))
        if path is not None and not _PLAIN_PATH.fullmatch(str(path))
    ]
    text_by_place = {name: text for name, text in variables.items() if name in ARGUMENTS}
    text_by_place[TOOL_ARGUMENTS] = text_by_place.get(TOOL_ARGUMENTS, "").replace(" ".join(flags(tls)), "")
    env_file = Path(variables.get("RABBITMQ_CONF_ENV_FILE", ENV_FILE))
    # The file may set the tools' flags for the operator's own use. That does no harm, because our variable wins.
    if env_file.is_file():
        text_by_place[str(env_file)] = _TOOL_LINE.sub("", read_text(env_file))
    problems += [
        f"{place}: {match[1]} is refused; RMQCLUSTER_TLS=only sets up TLS between brokers itself: remove it"
        for place, text in text_by_place.items()
        if (match := _OWN_PROTOCOL.search(text))
    ]
    if problems:
        raise ConfigurationError("\n".join(problems))
