"""How every variable that RabbitMQ 3.10 to 4.3 or Erlang reads is treated: the one table for the environment and for
`rabbitmq-env.conf`, a shell file in which RabbitMQ also takes its names without their prefix.

`table.SETTINGS` has the variables that rmqcluster reads itself and passes to the broker. A name that is in neither is
read by no broker: it is dropped with a warning.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from rmqcluster.base.config import default_account, files
from rmqcluster.base.config.sources import SHOWN_MAX, Reader
from rmqcluster.base.config.table import KNOWN_NAMES
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

ENV_FILE = "/etc/rabbitmq/rabbitmq-env.conf"


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


# Their values are arguments of the Erlang VM, which can set everything that the other variables can.
ARGUMENTS = _names("""
    ERL_AFLAGS ERL_FLAGS ERL_ZFLAGS RABBITMQ_CTL_ERL_ARGS RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS RABBITMQ_SERVER_ERL_ARGS
    RABBITMQ_SERVER_START_ARGS
""")
# Passed on to the broker and its tools. RABBITMQ_DEMO is the marker by which the demo finds and stops its processes.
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
# Passed on to the broker only.
SERVER_ONLY = _names("RABBITMQ_DIST_PORT RABBITMQ_NODE_IP_ADDRESS RABBITMQ_PID_FILE")
# RabbitMQ's scripts set these themselves; images and the stack's .env set some. Silently dropped.
NOT_FOR_BROKERS = _names("""
    RABBITMQ_BASE RABBITMQ_DATA_DIR RABBITMQ_DEFAULT_ALLOC_ARGS RABBITMQ_ENV_LOADED RABBITMQ_HOME
    RABBITMQ_IGNORE_SIGINT_FLAG RABBITMQ_PGP_KEY_ID RABBITMQ_SCRIPTS_DIR RABBITMQ_SERIES RABBITMQ_START_RABBIT
    RABBITMQ_VARIANT RABBITMQ_VERSION
""")
# Not passed on, with a warning.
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
# They move data or identity, or invalidate what rmqcluster has checked: nothing starts.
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
_READ_HERE = KNOWN_NAMES | {"RABBITMQ_PLUGINS_DIR"}  # rmqcluster would not know a second value in the file
# Arguments that name a node or move its data.
_FLAG = re.compile(r"""(?:^|[\s"'=])(-(?:s?name|setcookie|mnesia|ra|osiris|config|args_file|detached))(?![\w-])""")
# `-rabbit KEY VALUE KEY VALUE …` sets what rabbitmq.conf can set: these keys are allowed in neither.
_DECIDED = re.compile(
    r"""(?:^|[\s"'=])(?P<flag>-rabbit\w*)\s(?:(?!\s-[a-z]).)*?(?<!\w)
    (?P<key>default_(?:user|pass|vhost|user_tags|permissions|users)|load_definitions|definitions
    |cluster_(?:formation|nodes|partition_handling))(?!\w)""",
    re.DOTALL | re.VERBOSE,
)
_ASSIGNMENT = re.compile(
    r"""(?<!\S)\#[^\n]*
    | (?<![\w$-]) (?P<name>[A-Z][A-Z0-9_]*):?= (?P<text>(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s"'\\;])*)""",
    re.DOTALL | re.VERBOSE,
)


def check(reader: Reader) -> None:
    """Report problems with the broker's variables, here and in `rabbitmq-env.conf`, to the reader."""
    unknown = []
    for name, text in sorted(reader.values.items()):
        if objection := _objection(name, text):
            reader.refuse(f"{name}: {objection}")
        elif name in default_account.VARIABLES:
            continue  # `default_account` warns if it has no use for them
        elif name in NOT_USED:
            reader.warnings.append(f"{name}: not used, {NOT_USED[name]}")
        elif name.startswith(_PREFIXES) and name not in HARMLESS | SERVER_ONLY | NOT_FOR_BROKERS | KNOWN_NAMES:
            unknown.append(printable(name, SHOWN_MAX))
    if unknown:
        reader.warnings.append(f"{', '.join(unknown)}: not passed on, RabbitMQ 3.10 to 4.3 does not read it")
    for problem in _file_problems(Path(reader.values.get("RABBITMQ_CONF_ENV_FILE", ENV_FILE))):
        reader.refuse(problem)


def passed_on(reader: Reader) -> tuple[tuple[str, str], ...]:
    """The variables that the broker and its tools get unchanged."""
    return tuple(sorted(one for one in reader.values.items() if one[0] in HARMLESS | SERVER_ONLY))


def _objection(name: str, text: str) -> str:
    """Why no member may start with this variable; "" if it may."""
    if name in ARGUMENTS and (flag := _FLAG.search(text)):
        return f"{flag[1]} is refused here; RABBITMQ_NODENAME, RABBITMQ_ERLANG_COOKIE and rabbitmq.conf are for that"
    if name in ARGUMENTS and (decided := _DECIDED.search(text)):
        return f"{decided['flag']} {decided['key']} is refused: rmqcluster decides that; remove it"
    return REFUSED.get(name, "")


def _file_problems(path: Path) -> Iterator[str]:
    """The broker reads this file itself, so unwanted variables are refused. Other names are the operator's own."""
    try:
        content = files.as_text(files.read_bytes(path), str(path), replace=True) if path.is_file() else ""
    except ConfigurationError as error:
        yield str(error)
        return
    except OSError as error:
        yield f"{path}: {error.strerror}; the broker's user must be able to read it"
        return
    for found in _ASSIGNMENT.finditer(content):
        given = found["name"] or ""
        name = given if given.startswith(_PREFIXES) else f"RABBITMQ_{given}"
        objection = _objection(name, found["text"] or "") or NOT_USED.get(name)
        if given == "HOME":
            objection = "the Erlang cookie would be read from there; remove it"
        elif name in _READ_HERE:
            objection = f"give {name} in the environment instead"
        if objection:
            yield f"{path} line {content.count(chr(10), 0, found.start()) + 1}: {given}: {objection}"
