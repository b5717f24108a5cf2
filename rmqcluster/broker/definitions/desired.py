"""Builds the desired state of the cluster: the definitions file, plus what rmqcluster adds to it.

It adds the accounts from the settings with their permissions, the monitoring account, and its own policies in every
virtual host. The *stamp* is a hash of the desired state, which the cluster records to tell whether it is provisioned.
"""

import hashlib
import json
import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.settings import Account, Rights, Secret, Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.account import HASHING_ALGORITHM, MONITOR_TAGS, MONITOR_USER, monitor_password, password_hash
from rmqcluster.broker.definitions import hashing, leftovers
from rmqcluster.broker.definitions.applied import PASSWORD_DIGEST, SealedPassword
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST, Definitions
from rmqcluster.broker.definitions.rows import sealed
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT  # means "unlimited"

# The name of our policies, and of our global parameter, the cluster's record of its provisioning. That has the
# fields "cluster_id", "stamp", "made", "covers" and "applied", and after a `recover` also "former_id".
PARAMETER = "rmqcluster"
_NOTHING = "^$"
_EVERYTHING = ".*"
# The permissions to configure, write and read, for each kind of account. NAME stands for the account's name.
_PATTERNS = {
    Rights.ADMINISTRATOR: (_EVERYTHING, _EVERYTHING, _EVERYTHING),
    # The scheduler needs the default exchange for direct replies.
    Rights.SCHEDULER: (
        r"^scheduler\.database$",  # an exchange that records that the cluster has had a task database
        r"^(tasks\.direct|amq\.default)$",
        r"^(scheduler\.inbox|results\.(success|failed)|metrics\.node|dlq)$",
    ),
    Rights.WORKER: (
        _NOTHING,
        r"^(results|metrics)\.topic$",
        r"^tasks\.(?!direct$)",  # Not the exchange: with read access, a worker could bind it to one that it writes to.
    ),
    Rights.APPLICATION: (r"^(bus\.)?NAME\.", *[r"^((bus\.)?NAME\.|system\.fanout$)"] * 2),
}
DISCONNECTED_MILLISECONDS = 1000
# With this policy, the messages that a dead member's consumers held go to others after a second instead of a
# minute (measured on 4.3.6). Releases before 4.3 refuse it. Any policy of the operator's for the same queues
# overrides it.
_DISCONNECTED_TIMEOUT: dict[str, object] = {
    "name": PARAMETER,
    "pattern": _EVERYTHING,
    "apply-to": "quorum_queues",
    "priority": -1,
    "definition": {"consumer-disconnected-timeout": DISCONNECTED_MILLISECONDS},
}
CONNECTIONS_MAX = 256  # the connection limit that earlier releases of rmqcluster set by default
_NO_LIMIT = -1  # An import cannot remove a limit, but RabbitMQ ignores a negative one.


def vhosts(definitions: Definitions | None) -> list[str]:
    """Return the virtual hosts that the definitions list, or the default one if they list none."""
    return [str(row["name"]) for row in (definitions or {}).get("vhosts", [])] or [SHIPPED_VHOST]


def with_own_vhosts(definitions: Definitions | None, accounts: Collection[Account]) -> Definitions | None:
    """Return the definitions, plus the applications' own virtual hosts that they do not list."""
    missing = sorted({account.vhost for account in accounts if account.vhost} - set(vhosts(definitions)))
    if not missing:
        return definitions
    sections = definitions or {}
    added: list[dict[str, object]] = [{"name": name} for name in missing]
    return {**sections, "vhosts": [*(sections.get("vhosts") or [{"name": SHIPPED_VHOST}]), *added]}


def admitted(accounts: Collection[Account], vhost: str) -> list[Account]:
    """Return the accounts that get permissions in a virtual host.

    Those are all accounts, except in an application's own virtual host, which admits only it and the administrator.
    """
    is_shared = all(account.vhost != vhost for account in accounts)
    return [
        account for account in accounts if is_shared or account.vhost == vhost or account.rights is Rights.ADMINISTRATOR
    ]


def with_policies(definitions: Definitions | None, version: str | None) -> Definitions:
    """Return the definitions, plus our policies for this version of RabbitMQ in each virtual host."""
    release = as_numbers(version)
    our_rows = {"parameters": _delivery_limit(release)}
    if release is not None and release >= (4, 3):
        our_rows["policies"] = _DISCONNECTED_TIMEOUT
    filled = dict(definitions or {})
    for section, row in our_rows.items():
        # A file that was exported from a cluster already has our rows, so replace those.
        our_identity = (row["name"], row.get("component"))
        other_rows = [
            other for other in filled.get(section, []) if (other.get("name"), other.get("component")) != our_identity
        ]
        filled[section] = [*other_rows, *({**row, "vhost": vhost} for vhost in vhosts(definitions))]
    return filled


def _delivery_limit(version: tuple[int, ...] | None) -> dict[str, object]:
    """Return the operator policy that lifts RabbitMQ 4's default limit of 20 deliveries, beyond which messages are
    dropped.

    An operator policy is merged with a queue's arguments and its policy, and the lowest limit wins. The value is not
    -1, at which 3.x drops a message on its first requeue. 3.13 gets the policy in order to be ready for an upgrade.
    Older versions need it only for the queues of the client library's slices: without any limit, a requeued message
    goes to the back of its queue.
    """
    pattern = _EVERYTHING if version is None or version >= (3, 13) else r"\.(slice\.\d\d|slices\.dead)$"
    value = {"pattern": pattern, "apply-to": "queues", "priority": -1, "definition": {"delivery-limit": DELIVERY_LIMIT}}
    return {"component": "operator_policy", "name": PARAMETER, "value": value}


def document(settings: Settings, definitions: Definitions | None, *, hashed: bool = True) -> dict[str, object]:
    """Return the document to import: the definitions, with our accounts and their permissions.

    Our rows replace any of the same names, and `guest` and our global parameter are left out. With `hashed=False`, our
    accounts keep their plain passwords, because only those can be compared with a broker's salted hashes.
    """
    sections: Definitions = definitions or {}
    reserved_users = {MONITOR_USER, "guest", *(account.name for account in settings.accounts)}
    users = [
        {**hashing.for_import(row), "tags": _with_our_tag(row.get("tags"))}
        for row in sections.get("users", [])
        if row["name"] not in reserved_users
    ]
    permissions = [row for row in sections.get("permissions", []) if row.get("user") not in reserved_users]
    our_users = [_user(MONITOR_USER, monitor_password(settings.cookie), MONITOR_TAGS, {})]
    for account in settings.accounts:
        limits = {} if account.rights is Rights.ADMINISTRATOR else _limits(settings.connections_max)
        our_users.append(_user(account.name, account.password, (str(account.rights),), limits))
    users += map(with_hash, our_users) if hashed else our_users
    permissions += _permissions(settings.accounts, definitions)
    filled: dict[str, object] = {name: rows for name, rows in sections.items() if name != "global_parameters"}
    filled["global_parameters"] = [row for row in sections.get("global_parameters", []) if row.get("name") != PARAMETER]
    filled |= {
        "vhosts": sections.get("vhosts") or [{"name": SHIPPED_VHOST}],
        "users": users,
        "permissions": permissions,
    }
    return filled


def ignored_permissions(settings: Settings, definitions: Definitions) -> list[str]:
    """Return a warning for each row that would give one of our accounts other permissions than it gets."""
    ours = _permissions(settings.accounts, definitions)
    names = {account.name for account in settings.accounts}
    return [
        f"permissions[{index}] has no effect, because the settings define the account {printable(str(row['user']))} "
        "with its permissions; for others, use an account that only this file defines"
        for index, row in enumerate(definitions.get("permissions", []))
        if row.get("user") in names and not any(granted.items() <= row.items() for granted in ours)
    ]


def _limits(connections_max: int | None) -> dict[str, int]:
    """Return an account's limits for an import. An import leaves unchanged the limits that it does not name."""
    return {} if connections_max is None else {"max-connections": connections_max or _NO_LIMIT}


def as_recorded(settings: Settings) -> Settings:
    """Return the settings from which the stamp and the digests of rows are computed. Never import these.

    An unset connection limit is recorded as the default of earlier releases, so that updating rmqcluster does not look
    like an edit. A limit that is explicitly set to that default must then be recorded as another number, or setting it
    would provision nothing.
    """
    stand_ins = {None: CONNECTIONS_MAX, CONNECTIONS_MAX: -CONNECTIONS_MAX}
    return replace(settings, connections_max=stand_ins.get(settings.connections_max, settings.connections_max))


def wanted_stamp(settings: Settings, definitions: Definitions | None) -> str:
    """Return a hash of all that should be provisioned. It changes with any password, but reveals none."""
    accounts = [
        [account.name, account.rights, keyed_hash(settings.cookie, "account password", account.password.value.encode())]
        for account in settings.accounts
    ]
    written = hashing.as_written(definitions)
    content = {"format": 3, "accounts": accounts, "definitions": written, "size": settings.policy.size}
    content["connections"] = as_recorded(settings).connections_max
    content["permissions"] = _permissions(settings.accounts, definitions)
    canonical = json.dumps(content, sort_keys=True, separators=(",", ":")).encode()
    return keyed_hash(settings.cookie, "provisioning stamp", hashlib.sha256(canonical).digest())[:32]


def with_hash(user: Mapping[str, object]) -> dict[str, object]:
    """Return an account's row for an import, with its plain password replaced by a hash."""
    row = dict(user)
    if "password" in row:
        row |= {
            "password_hash": password_hash(Secret(str(row.pop("password")))),
            "hashing_algorithm": HASHING_ALGORITHM,
        }
    return row


def _user(name: str, password: Secret, tags: tuple[str, ...], limits: Mapping[str, int]) -> dict[str, object]:
    row = {"name": name, "tags": [*tags, leftovers.TAG], "limits": limits}
    if isinstance(password, SealedPassword):
        return {**sealed("users", row), PASSWORD_DIGEST: password.value}
    return {**row, "password": password.value}


def _with_our_tag(tags: object) -> list[str]:
    """Return the tags of a user in a definitions file, which may be comma-separated text, plus our own tag."""
    tag_list = tags if isinstance(tags, list) else str(tags or "").split(",")
    return [*(str(tag) for tag in tag_list if tag), leftovers.TAG]


def _permissions(accounts: Collection[Account], definitions: Definitions | None) -> list[dict[str, object]]:
    """Return the permission rows of our accounts, the monitoring account included, in all virtual hosts."""
    rows = []
    for vhost in vhosts(definitions):
        rows.append(_permission(MONITOR_USER, vhost, (_NOTHING, _NOTHING, _NOTHING)))
        rows += [_permission(account.name, vhost, _patterns(account, vhost)) for account in admitted(accounts, vhost)]
    return rows


def _permission(user: str, vhost: str, patterns: tuple[str, str, str]) -> dict[str, object]:
    configure, write, read = patterns
    return {"user": user, "vhost": vhost, "configure": configure, "write": write, "read": read}


def _patterns(account: Account, vhost: str) -> tuple[str, str, str]:
    """Return an account's patterns to configure, write and read. In its own virtual host, it may do everything."""
    if vhost == account.vhost:
        return _EVERYTHING, _EVERYTHING, _EVERYTHING
    configure, write, read = (pattern.replace("NAME", re.escape(account.name)) for pattern in _PATTERNS[account.rights])
    return configure, write, read
