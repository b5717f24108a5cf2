"""The desired state of the cluster: the definitions file, and the accounts from the settings with their rights."""

import hashlib
import json
import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.secrets import verbatim
from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.broker.account import HASHING_ALGORITHM, MONITOR_TAGS, MONITOR_USER, monitor_password, password_hash
from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST, Definitions
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT as DELIVERY_LIMIT

PARAMETER = "rmqcluster"  # our global parameter: "cluster_id", "stamp", "made", "covers" and "applied"
_NOTHING = "^$"
_EVERYTHING = ".*"
# Permissions to configure, write and read for each kind of account. NAME is the account's name.
_PATTERNS = {
    Rights.ADMINISTRATOR: (_EVERYTHING, _EVERYTHING, _EVERYTHING),
    # The default exchange is where direct replies go.
    Rights.SCHEDULER: (
        r"^scheduler\.database$",  # an exchange, by which the cluster remembers that it had a task database
        r"^(tasks\.direct|amq\.default)$",
        r"^(scheduler\.inbox|results\.(success|failed)|metrics\.node|dlq)$",
    ),
    Rights.WORKER: (
        _NOTHING,
        r"^(results|metrics)\.topic$",
        r"^tasks\.(?!direct$)",  # reading the exchange would allow binding it to one that workers write
    ),
    Rights.APPLICATION: (r"^(bus\.)?NAME\.", *[r"^((bus\.)?NAME\.|system\.fanout$)"] * 2),
}
DISCONNECTED_MILLISECONDS = 1000
# What a dead member's consumers held goes to others after a second, not a minute (measured on 4.3.6). Older versions
# refuse this policy. Any policy of the operator's for the same queues overrides it.
_DISCONNECTED_TIMEOUT: dict[str, object] = {
    "name": PARAMETER,
    "pattern": _EVERYTHING,
    "apply-to": "quorum_queues",
    "priority": -1,
    "definition": {"consumer-disconnected-timeout": DISCONNECTED_MILLISECONDS},
}
CONNECTIONS_MAX = 256  # the default of earlier releases
_NO_LIMIT = -1  # an import cannot remove a limit, but RabbitMQ ignores a negative one


def vhosts(definitions: Definitions | None) -> list[str]:
    """The virtual hosts that accounts may use."""
    return [str(row["name"]) for row in (definitions or {}).get("vhosts", [])] or [SHIPPED_VHOST]


def with_own_vhosts(definitions: Definitions | None, accounts: Collection[Account]) -> Definitions | None:
    """The definitions, plus the applications' own virtual hosts that they do not list."""
    missing = sorted({one.vhost for one in accounts if one.vhost} - set(vhosts(definitions)))
    if not missing:
        return definitions
    given = definitions or {}
    added: list[dict[str, object]] = [{"name": name} for name in missing]
    return {**given, "vhosts": [*(given.get("vhosts") or [{"name": SHIPPED_VHOST}]), *added]}


def admitted(accounts: Collection[Account], vhost: str) -> list[Account]:
    """Who has rights in a virtual host: all accounts, or in an application's own only it and the administrator."""
    is_shared = all(one.vhost != vhost for one in accounts)
    return [one for one in accounts if is_shared or one.vhost == vhost or one.rights is Rights.ADMINISTRATOR]


def with_policies(definitions: Definitions | None, version: str | None) -> Definitions:
    """The definitions, plus our policies for this version of RabbitMQ in each virtual host."""
    numbers = as_numbers(version)
    ours = {"parameters": _delivery_limit(numbers)}
    if numbers is not None and numbers >= (4, 3):
        ours["policies"] = _DISCONNECTED_TIMEOUT
    filled = dict(definitions or {})
    for section, row in ours.items():
        # A file that was exported from a cluster has our rows already.
        same = (row["name"], row.get("component"))
        given = [one for one in filled.get(section, []) if (one.get("name"), one.get("component")) != same]
        filled[section] = [*given, *({**row, "vhost": vhost} for vhost in vhosts(definitions))]
    return filled


def _delivery_limit(version: tuple[int, ...] | None) -> dict[str, object]:
    """Lifts RabbitMQ 4's default limit of 20 deliveries, after which a quorum queue drops a message.

    An operator policy is merged with a queue's arguments and its policy, and the lowest limit wins. It is not -1, at
    which 3.x drops on the first return. 3.13 gets it to be ready for an upgrade. Older versions need it only for
    slices: without any limit a returned message goes to the back of its queue.
    """
    pattern = _EVERYTHING if version is None or version >= (3, 13) else r"\.(slice\.\d\d|slices\.dead)$"
    value = {"pattern": pattern, "apply-to": "queues", "priority": -1, "definition": {"delivery-limit": DELIVERY_LIMIT}}
    return {"component": "operator_policy", "name": PARAMETER, "value": value}


def document(settings: Settings, definitions: Definitions | None, *, hashed: bool = True) -> dict[str, object]:
    """The definitions file plus our accounts and permissions. Only plain passwords can be compared with a broker's."""
    given: Definitions = definitions or {}
    ours = {MONITOR_USER, "guest", *(account.name for account in settings.accounts)}
    users = [{**row, "tags": _with_ours(row.get("tags"))} for row in given.get("users", []) if row["name"] not in ours]
    permissions = [row for row in given.get("permissions", []) if row.get("user") not in ours]
    own = [_user(MONITOR_USER, monitor_password(settings.cookie), MONITOR_TAGS, {})]
    for one in settings.accounts:
        limits = {} if one.rights is Rights.ADMINISTRATOR else _limits(settings.connections_max)
        own.append(_user(one.name, one.password, (str(one.rights),), limits))
    users += map(with_hash, own) if hashed else own
    permissions += _permissions(settings.accounts, definitions)
    filled: dict[str, object] = {name: rows for name, rows in given.items() if name != "global_parameters"}
    filled["global_parameters"] = [row for row in given.get("global_parameters", []) if row.get("name") != PARAMETER]
    filled |= {"vhosts": given.get("vhosts") or [{"name": SHIPPED_VHOST}], "users": users, "permissions": permissions}
    return filled


def _limits(connections_max: int | None) -> dict[str, int]:
    """Return an account's limits for an import, which keeps those that it does not name."""
    return {} if connections_max is None else {"max-connections": connections_max or _NO_LIMIT}


def as_recorded(settings: Settings) -> Settings:
    """Return the settings from which the stamp and the digests of rows are made. Never import these.

    An unset connection limit is recorded as earlier releases record it, so that an update is no edit. A limit that
    is set to their default needs another number then, or setting it would provision nothing.
    """
    stand_ins = {None: CONNECTIONS_MAX, CONNECTIONS_MAX: -CONNECTIONS_MAX}
    return replace(settings, connections_max=stand_ins.get(settings.connections_max, settings.connections_max))


def wanted_stamp(settings: Settings, definitions: Definitions | None) -> str:
    """Hash of what should be provisioned. It changes with any password, and reveals nothing."""
    accounts = [
        [account.name, account.rights, keyed_hash(settings.cookie, "account password", _as_in_its_file(account))]
        for account in settings.accounts
    ]
    content = {"format": 3, "accounts": accounts, "definitions": definitions, "size": settings.policy.size}
    content["connections"] = as_recorded(settings).connections_max
    content["permissions"] = _permissions(settings.accounts, definitions)
    canonical = json.dumps(content, sort_keys=True, separators=(",", ":")).encode()
    return keyed_hash(settings.cookie, "provisioning stamp", hashlib.sha256(canonical).digest())[:32]


def _as_in_its_file(account: Account) -> bytes:
    """Earlier releases stamp the same, and saving the file without its carriage return provisions again."""
    return verbatim(account.password.value).encode()


def with_hash(user: Mapping[str, object]) -> dict[str, object]:
    """An account's row as it is imported."""
    row = dict(user)
    if "password" in row:
        row |= {
            "password_hash": password_hash(Secret(str(row.pop("password")))),
            "hashing_algorithm": HASHING_ALGORITHM,
        }
    return row


def _user(name: str, password: Secret, tags: tuple[str, ...], limits: Mapping[str, int]) -> dict[str, object]:
    return {"name": name, "password": password.value, "tags": [*tags, leftovers.TAG], "limits": limits}


def _with_ours(tags: object) -> list[str]:
    """Tags of a user in a definitions file, which may be a comma-separated text, plus ours."""
    given = tags if isinstance(tags, list) else str(tags or "").split(",")
    return [*(str(tag) for tag in given if tag), leftovers.TAG]


def _permissions(accounts: Collection[Account], definitions: Definitions | None) -> list[dict[str, object]]:
    rows = []
    for vhost in vhosts(definitions):
        rows.append(_permission(MONITOR_USER, vhost, (_NOTHING, _NOTHING, _NOTHING)))
        rows += [_permission(one.name, vhost, _patterns(one, vhost)) for one in admitted(accounts, vhost)]
    return rows


def _permission(user: str, vhost: str, patterns: tuple[str, str, str]) -> dict[str, object]:
    configure, write, read = patterns
    return {"user": user, "vhost": vhost, "configure": configure, "write": write, "read": read}


def _patterns(account: Account, vhost: str) -> tuple[str, str, str]:
    if vhost == account.vhost:
        return _EVERYTHING, _EVERYTHING, _EVERYTHING
    configure, write, read = (one.replace("NAME", re.escape(account.name)) for one in _PATTERNS[account.rights])
    return configure, write, read
