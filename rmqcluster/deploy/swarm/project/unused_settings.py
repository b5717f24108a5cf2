"""Warns of the settings in `.env` that have no effect on the stack, and gives the reason for each."""

import difflib
import re
from collections.abc import Collection, Iterator, Mapping

from rmqcluster import assets
from rmqcluster.base.config import table, variables
from rmqcluster.base.config.load import ACCOUNTS_PREFIX, OWN_PREFIX
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose.stack_file import Stack, brokers, role
from rmqcluster.deploy.swarm.facts import BACKUP_ROLE, PROXY_ROLE
from rmqcluster.deploy.swarm.project.environment import ALIASES
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS, CONSOLE_PORTS, REDIS_PORTS
from rmqcluster.deploy.swarm.project.publishing import CONSOLES, OF_SERVERS, SWITCHES
from rmqcluster.deploy.swarm.project.wiring import APP_PASS, vhost_owner
from rmqcluster.destinations.registry import KEY_FILES

# The commands read these variables themselves, so they are in use even though no service gets them.
OF_COMMANDS = (
    *("STACK", "NETWORK", "FOG_NETWORK", "SINGLE_HOST", "PUBLISH", "TASKS", "POSTGRES", "RMQCLUSTER_SIZE"),
    *("REGISTRY", "RABBITMQ_BASE", "RABBITMQ_SERIES", "RABBITMQ_VARIANT", "PUBLISH_PROTOCOLS", "PROXY", "NETWORK_MTU"),
    *("TLS", "TLS_CA", "TLS_CERT", "TLS_KEY", "TLS_NAMES", "TLS_PUBLIC_CA", "TLS_PUBLIC_CERT", "TLS_PUBLIC_KEY"),
    *SWITCHES,
    table.BACKUP.name,
)
# Every .env has these passwords, whether or not its stack needs them.
_GENERATED = ("POSTGRES_PASS", APP_PASS, "REDIS_PASS", "REDIS_ADMIN_PASS")
_OF_MEMBER = re.compile(r"RABBITMQ(?P<number>[0-9]+)_(?P<what>PLACEMENT|ADVERTISED_HOST|\w+_PORT)")
_OF_TLS = re.compile(
    r"TLS_(?:PUBLIC_)?(?:CA|CERT|KEY)|TLS_NAMES"
    r"|(?P<service>RABBITMQ[0-9]+(?=_AMQPS|_TLS_CONSOLE)|REDIS(?=_TLS_PUBLISHED))"
    r"_(?P<what>AMQPS|TLS_CONSOLE|TLS_PUBLISHED)_PORT"
)
_PLAIN_PORTS = {"AMQPS": AMQP_PORTS.plain, "TLS_CONSOLE": CONSOLE_PORTS.plain, "TLS_PUBLISHED": REDIS_PORTS.plain}
_PUBLISHED_BY = {"AMQPS": "PUBLISH", "TLS_CONSOLE": CONSOLES, "TLS_PUBLISHED": OF_SERVERS["redis"]}
LIKENESS = 0.88  # a similarity that suggests TASKS for TASK, but not REDIS_URL for REDIS_DB
_STREAMS = "it needs PUBLISH=1 or PUBLISH_PROTOCOLS=1, and rabbitmq_stream in enabled_plugins"
_PROTOCOLS = "PUBLISH_PROTOCOLS=1, and that protocol's plugin in enabled_plugins"


def warnings(
    given: Mapping[str, str], used: Collection[str], stack: Stack, *, is_published: bool, uses_tls: bool
) -> Iterator[str]:
    """Yield a warning for each known variable in `given`, the content of `.env`, that has no effect.

    `used` names the variables that took effect while the stack was rendered. There is no warning for an empty value, or
    for one that applies anyway, such as the default. An unknown variable gets one only if it looks like a typo, or is
    SSL_CERT_FILE.
    """
    example_text = (assets.ROOT / ".env.example").read_text("utf-8")
    example = dict(re.findall(r"^#?([A-Z][A-Z0-9_]*)=(.*)$", example_text, re.MULTILINE))
    defaults = example | {name: row.default for name, row in table.ROWS.items()}
    rabbitmq_variables = (
        variables.HARMLESS | variables.SERVER_ONLY | variables.NOT_USED.keys() | variables.REFUSED.keys()
    )
    environments = [service["environment"] for service in stack["services"].values()]
    for name, value in given.items():
        is_known = name in example or name in rabbitmq_variables or table.is_known(name) or _OF_MEMBER.fullmatch(name)
        if value and name not in used and (_OF_TLS.fullmatch(name) or name == table.TLS.name):
            yield from _of_tls(name, stack, uses_tls=uses_tls)
            continue
        if not value or name in used or name in (*OF_COMMANDS, *_GENERATED):
            continue
        if name == "SSL_CERT_FILE" and not any(name in environment for environment in environments):
            yield f"{name}: not used, it reaches no member; for notifications, set {table.NOTIFY_CA.name}"
            continue
        if not is_known:
            yield from _misspelt(name, [*example, *OF_COMMANDS])
            continue
        if name == table.VHOST.name and (owner := vhost_owner(given)):
            yield f"{name}: not used, {owner} gives that virtual host to one application; give one of them another"
            continue
        values_in_stack = {str(environment[name]) for environment in environments if environment.get(name)}
        if value not in (values_in_stack or {defaults.get(name) or ""}):
            yield f"{name}: not used, {_why(name, stack, is_in_stack=bool(values_in_stack), is_published=is_published)}"


def _of_tls(name: str, stack: Stack, *, uses_tls: bool) -> Iterator[str]:
    """Yield a warning if a TLS variable has no effect.

    `stack` does not have TLS yet, because that is added only once it is known what is running. So a TLS port is judged
    by whether its plain port is published.
    """
    match = _OF_TLS.fullmatch(name)
    if match is None:
        yield f"{name}: not used, the stack sets it for its members; set TLS=1"
    elif not uses_tls:
        yield f"{name}: not used, TLS is off; set TLS=1, or remove it once the TLS ports are closed"
    elif match["service"]:
        ports = stack["services"].get(match["service"].lower(), {}).get("ports", ())
        if all(port["target"] != _PLAIN_PORTS[match["what"]] for port in ports):
            switch = _PUBLISHED_BY[match["what"]]
            yield f"{name}: not used, the stack does not publish that port; see {switch} and RMQCLUSTER_SIZE"


def _misspelt(name: str, known_names: Collection[str]) -> Iterator[str]:
    """Yield a warning if an unknown variable looks like a typo for a known one.

    `.env` may hold the variables of other programs, so only a close likeness counts.
    """
    is_reported_elsewhere = name.startswith((OWN_PREFIX, ACCOUNTS_PREFIX)) or table.is_known(name.upper())
    if not is_reported_elsewhere and name not in ALIASES:
        for suggestion in difflib.get_close_matches(name.upper(), known_names, n=1, cutoff=LIKENESS):
            yield f"{printable(name, 80)}: not used; did you mean {suggestion}?"


def _why(name: str, stack: Stack, *, is_in_stack: bool, is_published: bool) -> str:
    """Return the first reason that explains why a known variable has no effect.

    `is_in_stack` says that some service has the variable, with another value.
    """
    member = _OF_MEMBER.fullmatch(name)
    size = len(brokers(stack))
    roles = {role(service) for service in stack["services"].values()}
    of_tasks = {row.name for row in table.ROWS.values() if {"scheduler", "worker"} & set(row.services)}
    server = ""  # the server that the variable is about
    if "REDIS_" in name:
        server = "redis"
    elif re.search("POSTGRES_|DATABASE_", name):
        server = "postgres"
    reasons = (
        (name in table.SOURCE_PASSWORD.names, "`migrate` takes it from its environment; do not keep it here"),
        (name.endswith("_FILE") and table.is_known(name[:-5]), f"the stack takes the value itself, from {name[:-5]}"),
        (name == table.POSTGRES_APP_PASSWORD.name, f"the stack takes it from {APP_PASS}"),
        (name == table.POSTGRES_APP_USER.name, f"it needs TASKS=1 and {APP_PASS}"),
        (name.startswith("BACKUP_") and BACKUP_ROLE not in roles, "BACKUP is off"),
        *((name == variable, f"BACKUP_TO is not {kind.START}…") for variable, kind in KEY_FILES.items()),
        (name.startswith("PROXY_") and PROXY_ROLE not in roles, "PROXY is off"),
        (name.startswith("PROXY_"), "that port is not published; see PUBLISH, PUBLISH_PROTOCOLS, TLS and the plugins"),
        (name == "WORKER_APP_FROM" and "worker" in roles, "WORKER_APP names no module"),
        (member and not 1 <= int(member["number"][:9]) <= size, f"the stack has no such member (its size is {size})"),
        ("ADVERTISED_STREAM" in name, "each member has its own; set RABBITMQ1_STREAM_PORT and so on"),
        ("ADVERTISED" in name or name.endswith("_STREAM_PORT"), _STREAMS),
        (name.endswith(("_MQTT_PORT", "_STOMP_PORT")), f"it needs {_PROTOCOLS}"),
        (name.endswith(("_MQTT_TLS_PORT", "_STOMP_TLS_PORT", "_STREAM_TLS_PORT")), f"it needs TLS, {_PROTOCOLS}"),
        (not is_published and name.endswith(("_AMQP_PORT", "_PAGE_PORT")), "it needs PUBLISH=1"),
        (name.endswith("_CONSOLE_PORT"), f"it needs {CONSOLES}=1"),
        (name.endswith("_PUBLISHED_PORT") and server in roles, f"it needs {OF_SERVERS.get(server)}=1"),
        ("scheduler" not in roles and (name in of_tasks or name.startswith(("WORKER_", "SCHEDULER_"))), "TASKS is off"),
        (server and server not in roles, f"the stack runs no {server}, and the address of another does not need it"),
        (server and table.is_known(name), f"the stack has its own {server}; only a host outside it replaces that"),
        (is_in_stack, "the stack's files give it another value"),
        (any(name == setting.name for setting in table.CLIENT_SETTINGS), "it is for applications outside the stack"),
        (table.is_known(name), "the stack is built on its default; to change that, edit compose.yml"),
    )
    return next((reason for applies, reason in reasons if applies), "no service in the stack's files takes it")
