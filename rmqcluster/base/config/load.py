"""Builds and checks the `Settings` of a member or a command.

All problems are found in one pass, and are reported in one error with a line for each. The helper functions record
their problems in the `Reader`, and return a usable value so that the pass can go on.
"""

import os
import socket
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Literal
from urllib.parse import unquote, urlsplit

from rmqcluster.base.config import default_account, parse, table, variables
from rmqcluster.base.config.accounts import AccountSettings, accounts_in, general
from rmqcluster.base.config.container_setup import container_setup
from rmqcluster.base.config.policy import MONITOR_USER, Policy
from rmqcluster.base.config.secrets import read_secret_file
from rmqcluster.base.config.settings import Account, Paths, RedisSettings, Rights, Secret, Settings, TlsSettings
from rmqcluster.base.config.sources import SHOWN_MAX, Reader
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

Role = Literal["member", "client"]

# This variable lists files with further cookies of a rotation, separated as in PATH. It lacks our prefix, because
# earlier releases refuse the settings with that prefix that they do not know.
OTHER_COOKIES_VARIABLE = "STACK_COOKIE_FILES"
STOCK_TICK_SECONDS = 60.0  # RabbitMQ's net_ticktime, which is the grace period if the peer timeout is 0
OWN_PREFIX = "RMQCLUSTER_"
ACCOUNTS_PREFIX = "MQ_"  # Other programs may use this prefix too, so an unknown name is only a warning.
# Names that the operator may not choose, each with the reason for the error message.
RESERVED_USERS = {
    MONITOR_USER: "is the supervisors' own account",
    "guest": "is removed from every cluster",
}
RESERVED_VHOSTS = {
    "/fog": "is shared by all accounts",
    "rmqcluster-founding": "is removed from every cluster",
}
# An application owns the queues and exchanges that begin with its name and a dot. So it may not have one of these
# names, with which it would own shared ones.
SHARED_PREFIXES = ("amq", "bus", "metrics", "results", "rmqcluster", "scheduler", "system", "tasks")
HEARTBEATS_PER_TTL = 3
TOKEN_CHARACTERS_MIN = 16
MASK = "****"
VALUE_CHARACTERS = 400  # how much of a value `masked` shows


def load(
    environ: Mapping[str, str],
    dotenv_path: Path | None = Path(".env"),
    *,
    role: Role = "member",
    hostname: str | None = None,
) -> Settings:
    """Read, check and return the settings of this process.

    The role `member` runs a broker, and needs everything. The role `client` is for commands, which run none. For it,
    the cookie may be missing and is then empty, and an invalid setting that is marked `member_only` is only a warning.
    `hostname` replaces this machine's host name, from which the default node name is made. `os.environ` is never
    changed.

    Raises `ConfigurationError`, which names each invalid variable, its value unless that is secret, and what is
    allowed.
    """
    reader = Reader(environ, dotenv_path, lenient=role == "client", strict=role == "member")
    _check_names(reader)
    hostname = hostname or socket.gethostname()
    node = _node(reader, hostname)
    variables.check(reader, node, hostname)
    accounts = read_accounts(reader)
    tls = _tls(reader)
    settings = reader.filled(
        Settings,
        node=node,
        cookie=_cookie(reader),
        redis=_redis(reader, tls.ca),
        other_cookies=_other_cookies(reader) if role == "client" else (),
        policy=_policy(reader),
        paths=_paths(reader),
        accounts=accounts,
        default_account=default_account.read(reader, accounts, RESERVED_USERS, RESERVED_VHOSTS.keys() - {"/fog"}),
        variables=variables.passed_on(reader),
        tls=tls,
        setup=container_setup({**environ, table.SETUP.name: reader.optional(table.SETUP) or ""}),
    )
    settings = replace(
        settings,
        http_token=_http_token(reader, settings.http_token),
        vhost=_shared_vhost(reader, settings),
        policy=replace(settings.policy, grace_seconds=settings.peer_timeout_seconds or STOCK_TICK_SECONDS),
    )
    _check_ports(reader, settings)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    effective = masked({table.TTL.name: f"{settings.policy.ttl_seconds:g}", **reader.values})
    return replace(settings, effective=effective, warnings=tuple(reader.warnings))


def _check_names(reader: Reader) -> None:
    """Refuse unknown names that begin with `RMQCLUSTER_`, and warn of those that begin with `MQ_`.

    A misspelt setting would otherwise silently keep its default.
    """
    reader.problems += misspelt(reader.values, OWN_PREFIX)
    reader.warnings += misspelt(reader.values, ACCOUNTS_PREFIX)


def misspelt(names: Iterable[str], prefix: str) -> list[str]:
    """Return a message for each name that begins with `prefix` but is no setting, with a guess at what was meant."""
    messages = []
    known_names = sorted(table.KNOWN_NAMES)
    for name in sorted(set(names)):
        if name.startswith(prefix) and not table.is_known(name):
            table_name, number = general(name)
            hint = (
                parse.meant(table_name, known_names).replace("<n>", number)
                or "remove it; .env.example lists all settings"
            )
            messages.append(f"{printable(name, SHOWN_MAX)}: no such setting; {hint}")
    return messages


def _node(reader: Reader, hostname: str) -> str:
    """Return the node name. As in RabbitMQ, the default is `rabbit`, and a name without a host gets this host's.

    Also check `RABBITMQ_USE_LONGNAME`. Erlang has to know whether the host has a dot, because nodes with short names
    cannot connect to nodes with long ones.
    """
    name = reader.optional(table.NODENAME) or "rabbit"
    is_long = reader.optional(table.USE_LONGNAME)
    default_host = hostname if is_long else hostname.split(".", 1)[0]
    node = name if "@" in name else f"{name}@{default_host}"
    try:
        table.NODENAME.parse(node)
    except ValueError as allowed:
        reader.problem(
            table.NODENAME, f'"{printable(node, SHOWN_MAX)}" (from this host\'s name) is not allowed; give {allowed}'
        )
        return f"{name}@localhost"
    if is_long and "." not in node:
        wanted = "a host with a dot in RABBITMQ_NODENAME"
        reader.problem(table.USE_LONGNAME, f"does not fit the node name {node}; give {wanted}")
    elif is_long is False and "." in node:
        reader.warnings.append(f"{table.USE_LONGNAME.name}: not used, the dot in {node} makes it a long name")
    return node


def _cookie(reader: Reader) -> Secret:
    """Return the Erlang cookie, or an empty secret if there is none. For a member, a missing one is a problem."""
    if not reader.given(table.ERLANG_COOKIE):
        if not reader.lenient:
            reader.problem(
                table.ERLANG_COOKIE,
                "required, the same secret on all members; give it here or as RABBITMQ_ERLANG_COOKIE_FILE",
            )
        return Secret("")
    return reader.secret(table.ERLANG_COOKIE) or Secret("")


def _other_cookies(reader: Reader) -> tuple[Secret, ...]:
    """Read the cookies from the files that `OTHER_COOKIES_VARIABLE` lists. An unreadable file is a warning."""
    cookies = []
    for name in filter(None, reader.values.get(OTHER_COOKIES_VARIABLE, "").split(os.pathsep)):
        try:
            cookies.append(Secret(read_secret_file(Path(name))[0]))
        except ValueError as error:
            reader.warnings.append(f"{OTHER_COOKIES_VARIABLE}: {error}")
    return tuple(cookies)


def _http_token(reader: Reader, token: Secret | None) -> Secret | None:
    """Return the token, or None with a warning if it is too short to be safe."""
    if token and len(token.value) < TOKEN_CHARACTERS_MIN:
        reader.warnings.append(
            f"{table.HTTP_TOKEN.name}: not used, it is short enough to be guessed; operations over HTTP and the "
            f"published status page stay off until it has {TOKEN_CHARACTERS_MIN} characters or more"
        )
        return None
    return token


def _tls(reader: Reader) -> TlsSettings:
    """Return the TLS settings. For a member with TLS, also check that every file that it needs is named."""
    tls = reader.filled(TlsSettings)
    if tls.is_on and not reader.lenient:
        for setting in (table.TLS_CA, table.TLS_CERT, table.TLS_KEY):
            if not reader.given(setting):
                reader.problem(setting, f"required with {table.TLS.name}={tls.mode}; give the path of a PEM file")
        pair = table.TLS_PUBLIC_CERT, table.TLS_PUBLIC_KEY
        for setting, other in (pair, pair[::-1]):
            if reader.given(other) and not reader.given(setting):
                reader.problem(setting, f"required with {other.name}; give the path of a PEM file")
    return tls


def _redis(reader: Reader, ca: Path | None) -> RedisSettings:
    """Return the Redis settings, and warn of each separate setting that `REDIS_URL` overrides."""
    redis = reader.filled(RedisSettings, password_file=reader.file_of(table.REDIS_PASS), ca=ca)
    if redis.url is None:
        return redis
    unused = [setting.name for setting in (table.REDIS_HOST, table.REDIS_PORT) if reader.given(setting)]
    url = urlsplit(redis.url.value)
    if redis.tls and url.scheme != "rediss":
        unused.append(table.REDIS_TLS.name)
    if url.username and redis.user not in (None, unquote(url.username)):
        unused.append(table.REDIS_USER.name)
        redis = replace(redis, user=None)
    if url.password and redis.password not in (None, Secret(unquote(url.password))):
        unused.append(table.REDIS_PASS.name)
        redis = replace(redis, password=None, password_file=None)
    reader.warnings += [f"{name}: not used, REDIS_URL is given and wins" for name in unused]
    return redis


def _policy(reader: Reader) -> Policy:
    """Return the policy, and warn if the cluster's size is even.

    The TTL must cover three heartbeats: its default is raised to that, and a smaller value that is set is refused.
    """
    policy = reader.filled(Policy)
    ttl_min = HEARTBEATS_PER_TTL * policy.heartbeat_seconds
    if not reader.given(table.TTL):
        policy = replace(policy, ttl_seconds=max(policy.ttl_seconds, round(ttl_min, 6)))
    elif policy.ttl_seconds < ttl_min - 1e-9:
        reader.problem(
            table.TTL,
            f'"{policy.ttl_seconds:g}" is not allowed; give at least {HEARTBEATS_PER_TTL} heartbeats, '
            f"{ttl_min:g} with {table.HEARTBEAT.name}={policy.heartbeat_seconds:g}",
        )
    if policy.size % 2 == 0:
        reader.warnings.append(
            f"{table.SIZE.name}: {policy.size} is even and tolerates no more losses than {policy.size - 1}; "
            "use an odd number"
        )
    return policy


def _paths(reader: Reader) -> Paths:
    paths = reader.filled(Paths)
    return replace(paths, home=reader.optional(table.BROKER_HOME) or paths.mnesia_base.parent)


def read_accounts(reader: Reader) -> tuple[Account, ...]:
    """Return the configured accounts, and check that no two have the same name."""
    accounts: dict[str, Account] = {}
    for row in accounts_in(reader.values):
        account = _account(reader, row)
        if account is None:
            continue
        if account.name in accounts:
            reader.problem(row.user, f'"{account.name}" is also another account\'s name; give each its own')
        accounts[account.name] = account
    return tuple(accounts.values())


def _account(reader: Reader, row: AccountSettings) -> Account | None:
    """Return the account that one group of settings describes, or None if they are incomplete or invalid."""
    user = row.user
    password = row.password
    if reader.given(user) and not reader.given(password):
        reader.problem(user, f"has no password; give {password.name} or {password.name}_FILE too")
    for setting in row.settings:
        if reader.given(setting) and not reader.given(user):
            reader.problem(setting, f"belongs to no account; give {user.name} too")
    vhost = _own_vhost(reader, row)
    name = reader.optional(user)
    secret = reader.secret(password)
    if name in RESERVED_USERS:
        reader.problem(user, f'"{name}" {RESERVED_USERS[name]}; give another name')
        return None
    if name and row.rights is Rights.APPLICATION and ("." in name or name in SHARED_PREFIXES):
        requirement = f"no dot, and not {', '.join(SHARED_PREFIXES)}"
        reader.problem(user, f'"{name}" would own queues that are not its own; give a name with {requirement}')
        return None
    return Account(name, secret, row.rights, vhost) if name and secret else None


def _own_vhost(reader: Reader, row: AccountSettings) -> str | None:
    """Return an application's own virtual host, or None if it has none or the name is reserved."""
    if row.vhost is None:
        return None
    vhost = reader.optional(row.vhost)
    if vhost in RESERVED_VHOSTS:
        reader.problem(row.vhost, f'"{vhost}" {RESERVED_VHOSTS[vhost]}; give another name')
        return None
    return vhost


def _shared_vhost(reader: Reader, settings: Settings) -> str:
    """Return the virtual host that all accounts share.

    Clients read `RMQCLUSTER_VHOST` too, perhaps from the same `.env`, and may set it to an application's own virtual
    host. That one must not become shared, so the default is used instead.
    """
    name = table.VHOST.name
    vhost = settings.vhost
    default = str(table.VHOST.default)
    if vhost != default and vhost in RESERVED_VHOSTS:
        reader.refuse(f'{name}: "{vhost}" {RESERVED_VHOSTS[vhost]}; give another name')
        return default
    owner = next((account.name for account in settings.accounts if account.vhost == vhost), None)
    if owner and not reader.lenient:
        reader.warnings.append(
            f"{name}: not used by members, {vhost} belongs to the application {owner}; "
            "give another name to move the shared virtual host"
        )
    return default if owner else vhost


def _check_ports(reader: Reader, settings: Settings) -> None:
    """Check that the ports for AMQP, the management API and the supervisor's HTTP server all differ.

    A clash would otherwise fail only minutes into the boot.
    """
    setting_by_port: dict[int, str] = {}
    for setting, port in (
        (table.NODE_PORT, settings.amqp_port),
        (table.MANAGEMENT_PORT, settings.management_port),
        (table.AMQPS_PORT, settings.tls.amqp_port if settings.tls.is_on else None),
        (table.MANAGEMENT_TLS_PORT, settings.tls.management_port if settings.tls.is_on else None),
        (table.HTTP_PORT, settings.http_port),
        (table.HTTP_LOGIN_PORT, settings.http_login_port),
    ):
        if port is None:
            continue
        if port in setting_by_port:
            reader.problem(setting, f'"{port}" is also {setting_by_port[port]}; give each its own port')
        setting_by_port[port] = setting.name


def masked(given: Mapping[str, str]) -> tuple[tuple[str, str | None], ...]:
    """Return the name and value of each of a member's settings, in a form that anybody may see.

    `given` maps variables to their texts. A setting that may be shown has its value or its default. Any other has
    `MASK` if it is set. The value is None if there is nothing to show. Numbered accounts are listed only if they are
    set.
    """
    accounts = {name.removesuffix("_FILE") for name in given if general(name)[0] != name and table.is_known(name)}
    names = (*(row.name for row in table.SETTINGS if "<n>" not in row.name), *sorted(accounts))
    return tuple((name, _shown_value(name, given)) for name in names)


def _shown_value(name: str, texts: Mapping[str, str]) -> str | None:
    """Return the value that `masked` lists for one setting."""
    row = table.ROWS[general(name)[0]]
    text = texts.get(name)
    if row.shown:
        return row.default if text is None else printable(text, VALUE_CHARACTERS)
    return MASK if text is not None or f"{name}_FILE" in texts else None
