"""Decides for each variable that RabbitMQ 3.10 to 4.3 or Erlang reads whether it is passed on, dropped or refused.

The lists apply to the environment and to `rabbitmq-env.conf`. That is a shell file, in which RabbitMQ also accepts its
names without their prefix. Nothing can be dropped from it, so the names in `NOT_USED` are refused there, and so are
rmqcluster's own settings, unless they agree with the member's.

`table.py` has the variables that rmqcluster reads itself. A name that begins with `RABBITMQ_` or `ERL_`, but is neither
there nor here, is read by no broker. In the environment, it is dropped with a warning.
"""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.config import default_account, files, table
from rmqcluster.base.config.sources import SHOWN_MAX, Reader
from rmqcluster.base.config.table import KNOWN_NAMES
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

ENV_FILE = "/etc/rabbitmq/rabbitmq-env.conf"


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The values of these are arguments of the Erlang VM. They can set everything that the other variables can, so
# their content is checked.
ARGUMENTS = _names("""
    ERL_AFLAGS ERL_FLAGS ERL_ZFLAGS RABBITMQ_CTL_ERL_ARGS RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS RABBITMQ_SERVER_ERL_ARGS
    RABBITMQ_SERVER_START_ARGS
""")
# These are passed on to the broker and its tools. RABBITMQ_DEMO is the marker by which the demo finds and stops
# its processes.
HARMLESS = ARGUMENTS | _names("""
    ERL_EPMD_ADDRESS ERL_EPMD_RELAXED_COMMAND_CHECK ERL_FULLSWEEP_AFTER ERL_INETRC ERL_LIBS ERL_MAX_ETS_TABLES
    ERL_MAX_PORTS ERL_SSL_PATH RABBITMQ_CLI_ALIASES_FILE RABBITMQ_CONF_ENV_FILE
    RABBITMQ_CTL_DIST_PORT_MAX RABBITMQ_CTL_DIST_PORT_MIN RABBITMQ_CTL_UNIQUE_NODE_NAME RABBITMQ_DBG RABBITMQ_DEMO
    RABBITMQ_DISTRIBUTION_BUFFER_SIZE RABBITMQ_FEATURE_FLAGS RABBITMQ_IGNORE_SIGINT RABBITMQ_KEEP_PID_FILE_ON_EXIT
    RABBITMQ_LOG RABBITMQ_LOG_BASE RABBITMQ_LOG_FF_REGISTRY RABBITMQ_MAX_NUMBER_OF_ATOMS
    RABBITMQ_MAX_NUMBER_OF_PROCESSES RABBITMQ_MAX_OPEN_FILES RABBITMQ_MOTD_FILE RABBITMQ_PLUGINS_DIR
    RABBITMQ_PRODUCT_NAME RABBITMQ_PRODUCT_VERSION RABBITMQ_SCHEDULER_BIND_TYPE
    RABBITMQ_SCHEDULER_BUSY_WAIT_THRESHOLD RABBITMQ_SERVER_CODE_PATH RABBITMQ_TRACER RABBITMQ_UPGRADE_LOG
""")
# These are passed on to the broker, but not to its tools.
SERVER_ONLY = _names("RABBITMQ_DIST_PORT RABBITMQ_NODE_IP_ADDRESS RABBITMQ_PID_FILE")
# These are dropped silently, because RabbitMQ's own scripts, an image or the stack's .env set them.
NOT_FOR_BROKERS = _names("""
    RABBITMQ_BASE RABBITMQ_DATA_DIR RABBITMQ_DEFAULT_ALLOC_ARGS RABBITMQ_ENV_LOADED RABBITMQ_HOME
    RABBITMQ_IGNORE_SIGINT_FLAG RABBITMQ_PGP_KEY_ID RABBITMQ_SCRIPTS_DIR RABBITMQ_SERIES RABBITMQ_START_RABBIT
    RABBITMQ_VARIANT RABBITMQ_VERSION
""")
# These are dropped with a warning, which gives the reason. In the environment, `default_account` handles the
# three that begin with RABBITMQ_DEFAULT_ instead.
NOT_USED = {
    "ERL_CRASH_DUMP": "a crash dump can hold secrets, so none is written",
    "ERL_CRASH_DUMP_BYTES": "a crash dump can hold secrets, so none is written",
    "ERL_CRASH_DUMP_SECONDS": "a crash dump can hold secrets, so none is written",
    "RABBITMQ_ALLOW_INPUT": "the broker has no console",
    "RABBITMQ_BOOT_MODULE": "the broker starts as RabbitMQ does",
    "RABBITMQ_DEFAULT_PASS": "a blank node must have no known account; use MQ_ADMIN_PASS or MQ_ADMIN_PASS_FILE",
    "RABBITMQ_DEFAULT_USER": "a blank node must have no known account; use MQ_ADMIN_USER",
    "RABBITMQ_DEFAULT_VHOST": "virtual hosts are created in the committed cluster; use RMQCLUSTER_VHOST",
    "RABBITMQ_LOGS": "the broker's log is read by rmqcluster, which prints it",
    "RABBITMQ_NODE_ONLY": "an Erlang node without RabbitMQ is not a member",
}
_MOVES = "it moves the broker's data off its volume; remove it and use RABBITMQ_MNESIA_BASE"
# These keep a member from starting: they move its data or identity, or invalidate what rmqcluster has checked.
REFUSED = {
    "RABBITMQ_DEFAULT_PASS_FILE": "refused by RabbitMQ's image; use MQ_ADMIN_PASS_FILE",
    "RABBITMQ_DEFAULT_USER_FILE": "refused by RabbitMQ's image; use MQ_ADMIN_USER",
    "RABBITMQ_ENABLED_PLUGINS": "it overrides the list that rmqcluster reads; use RABBITMQ_ENABLED_PLUGINS_FILE",
    "RABBITMQ_FEATURE_FLAGS_FILE": _MOVES,
    "RABBITMQ_MNESIA_DIR": _MOVES,
    "RABBITMQ_PLUGINS_EXPAND_DIR": "RabbitMQ empties that directory at every start, whatever is in it; remove it",
    "RABBITMQ_QUORUM_DIR": _MOVES,
    "RABBITMQ_STREAM_DIR": _MOVES,
}
_PREFIXES = ("RABBITMQ_", "ERL_")
# rmqcluster reads these from the environment, and would not see a different value in `rabbitmq-env.conf`.
_READ_HERE = KNOWN_NAMES | {"RABBITMQ_PLUGINS_DIR"}
# Matches the VM arguments that change a node's identity or move its data.
_FLAG = re.compile(r"""(?:^|[\s"'=])(-(?:s?name|setcookie|mnesia|ra|osiris|config|args_file|detached))(?![\w-])""")
# `-rabbit KEY VALUE KEY VALUE …` can set anything that rabbitmq.conf can. This matches the keys that rmqcluster
# decides itself, which are allowed in neither place.
_DECIDED = re.compile(
    r"""(?:^|[\s"'=])(?P<flag>-rabbit\w*)\s(?:(?!\s-[a-z]).)*?(?<!\w)
    (?P<key>default_(?:user|pass|vhost|user_tags|permissions|users)|load_definitions|definitions
    |cluster_(?:formation|nodes|partition_handling))(?!\w)""",
    re.DOTALL | re.VERBOSE,
)
# Matches an assignment in a shell file. It also matches a comment, so that assignments inside one are skipped.
_ASSIGNMENT = re.compile(
    r"""(?<!\S)\#[^\n]*
    | (?<![\w$-]) (?P<name>[A-Z][A-Z0-9_]*):?= (?P<text>(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s"'\\;])*)""",
    re.DOTALL | re.VERBOSE,
)


def check(reader: Reader, node: str = "", hostname: str = "") -> None:
    """Record problems and warnings about the broker's variables, in the environment and in `rabbitmq-env.conf`.

    `node` is the member's name, and `hostname` is this machine's.
    """
    unknown = []
    for name, text in sorted(reader.values.items()):
        if objection := _objection(name, text):
            reader.refuse(f"{name}: {objection}")
        elif name in default_account.VARIABLES:
            continue  # `default_account` warns about these if it cannot use them.
        elif name in NOT_USED:
            reader.warnings.append(f"{name}: not used, {NOT_USED[name]}")
        elif name.startswith(_PREFIXES) and name not in HARMLESS | SERVER_ONLY | NOT_FOR_BROKERS | KNOWN_NAMES:
            unknown.append(printable(name, SHOWN_MAX))
    if unknown:
        reader.warnings.append(f"{', '.join(unknown)}: not passed on, RabbitMQ 3.10 to 4.3 does not read it")
    path = Path(reader.values.get("RABBITMQ_CONF_ENV_FILE", ENV_FILE))
    for problem in _file_problems(path, _agreeing_values(reader, node, hostname)):
        reader.refuse(problem)


def passed_on(reader: Reader) -> tuple[tuple[str, str], ...]:
    """Return the names and values of the variables that are passed on unchanged to the broker or its tools."""
    return tuple(sorted((name, text) for name, text in reader.values.items() if name in HARMLESS | SERVER_ONLY))


def _objection(name: str, text: str) -> str:
    """Return the reason why no member may start with this variable, or "" if it is allowed."""
    if name in ARGUMENTS and (flag := _FLAG.search(text)):
        return f"{flag[1]} is refused here; RABBITMQ_NODENAME, RABBITMQ_ERLANG_COOKIE and rabbitmq.conf are for that"
    if name in ARGUMENTS and (decided := _DECIDED.search(text)):
        return f"{decided['flag']} {decided['key']} is refused: rmqcluster decides that; remove it"
    return REFUSED.get(name, "")


def _agreeing_values(reader: Reader, node: str, hostname: str) -> dict[str, set[str]]:
    """Return the values that `rabbitmq-env.conf` may give to our settings, by their names in that file.

    Such lines are worth keeping, because `rabbitmqctl` and a broker without a supervisor need them.
    """

    def own(setting: table.Setting[Any]) -> set[str]:
        return {reader.values.get(setting.name, str(setting.default))}

    name, _, host = node.partition("@")
    values = {setting.name: own(setting) for setting in (table.NODE_PORT, table.EPMD_PORT, table.MNESIA_BASE)}
    values[table.NODENAME.name] = {node, name} if host == hostname.partition(".")[0] else {node}
    values[table.USE_LONGNAME.name] = {"true", "yes", "1"} if "." in host else {"false", "no", "0"}
    # The broker gets our copies of these files. With its prefix, a name would replace the variable that says so.
    copied = (table.CONFIG_FILE, table.CONFIG_FILES, table.ADVANCED_CONFIG_FILE, table.ENABLED_PLUGINS)
    unprefixed = values | {setting.name: own(setting) for setting in copied}
    return values | {variable.removeprefix("RABBITMQ_"): texts for variable, texts in unprefixed.items()}


def _disagreement(name: str, text: str, agreeing: set[str]) -> str:
    """Return what to do about this value of the setting `name` in `rabbitmq-env.conf`, or "" if it is `agreeing`."""
    if any(text in (value, f'"{value}"', f"'{value}'") for value in agreeing):
        return ""
    if "$" in text or "`" in text:
        return f"a shell expansion cannot be compared with {name}; write out its value"
    if name == table.USE_LONGNAME.name:
        return f"does not fit the member's name; keep it as true or false, and set {table.NODENAME.name} to match"
    return f"differs from the member's settings; keep it, and give {name} the same value there"


def _file_problems(path: Path, agreeing: Mapping[str, set[str]]) -> Iterator[str]:
    """Yield a problem for each unwanted variable in `rabbitmq-env.conf`.

    The broker reads that file itself, so a variable in it cannot be dropped, only refused. Names that we do not know
    are the operator's own shell variables.
    """
    try:
        content = files.read_text(path) if path.is_file() else ""
    except ConfigurationError as error:
        yield str(error)
        return
    except OSError as error:
        yield f"{path}: {error.strerror}; the broker's user must be able to read it"
        return
    for match in _ASSIGNMENT.finditer(content):
        written_name = match["name"] or ""
        name = written_name if written_name.startswith(_PREFIXES) else f"RABBITMQ_{written_name}"
        objection = _objection(name, match["text"] or "") or NOT_USED.get(name)
        if written_name == "HOME":
            objection = "the Erlang cookie would be read from there; remove it"
        elif written_name in agreeing:
            objection = _disagreement(name, match["text"], agreeing[written_name])
        elif name in _READ_HERE:
            objection = f"give {name} in the environment instead"
        if objection:
            line_number = content.count("\n", 0, match.start()) + 1
            yield f"{path} line {line_number}: {written_name}: {objection}"
