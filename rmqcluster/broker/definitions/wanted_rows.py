"""The two things that a broker's definitions are compared with: what is wanted now, and what was applied before.

Pure.

Both identify a row by its *key* (`rows.key`), and its content by a *digest*. A row whose digest differs from the one
that was applied has been edited by the operator. `comparison.py` uses that to tell an edit from drift.

RABBITMQ_DEFAULT_USER adds the *default rows* to a new cluster: its account, its vhost and its permissions. As with the
official image, they are created once, and belong to the operator from then on. They are in no stamp or record, and
never count as leftovers.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Account, Settings
from rmqcluster.broker.definitions import applied, deliveries, large_parameters, leftovers, rows
from rmqcluster.broker.definitions.desired import PARAMETER, as_recorded, document, with_hash
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.rows import Row
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.points import PASSWORDS_PARAMETER, POINTS_PARAMETER, REQUEST_PARAMETER
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.cluster.core.versions import is_older

QUORUM_VHOSTS = "quorum_vhosts"  # a made-up section for the entries of RMQCLUSTER_QUORUM_VHOSTS
DEFAULT_TYPE = "default_queue_type"
OPERATOR_POLICY = "operator_policy"
CLUSTER_NAME = "cluster_name"  # the global parameter after which federation names its queues on other brokers
# Global parameters that the cluster keeps for itself.
_OF_THE_CLUSTER = (
    *(PARAMETER, "rmqcluster_backup", "rmqcluster_restore", "rmqcluster_restoring", POINTS_PARAMETER, JOURNAL),
    *(PASSWORDS_PARAMETER, "rmqcluster_needed_backups", "internal_cluster_id", "imported_definition_hash_value"),
    *(REQUEST_PARAMETER, "rmqcluster_replays"),
)
# For each kind in the list "made" of the cluster's record: its section, and the field that has its name.
_MADE = {"account": ("users", "name"), "permission": ("permissions", "user"), "queue": ("queues", "name")}


@dataclass(frozen=True, slots=True)
class Wanted:
    """The rows that the cluster should have. All mappings are by key, in the order of an import."""

    rows: Mapping[str, tuple[str, Row]] = field(repr=False)  # each row with its section
    quorum_entries: Mapping[str, str]  # the entries of RMQCLUSTER_QUORUM_VHOSTS: each a vhost, or "all"
    digests: Mapping[str, str]  # the digests of the rows and of those entries

    def is_quorum(self, vhost: object) -> bool:
        """Tell whether RMQCLUSTER_QUORUM_VHOSTS covers this vhost, so that its default queue type is to be quorum."""
        return any(entry in (vhost, "all") for entry in self.quorum_entries.values())

    def of(self, section: str) -> list[Row]:
        """Return the wanted rows of one section."""
        return [row for kind, row in self.rows.values() if kind == section]

    @property
    def things(self) -> frozenset[leftovers.Thing]:
        """The wanted accounts, permissions and queues, in the form in which the cluster records what it has made."""
        return leftovers.configured({section: self.of(section) for section, _ in _MADE.values()})


@dataclass(frozen=True, slots=True)
class History:
    """What was applied to the cluster before, by the keys of the rows."""

    digests: Mapping[str, str] | None = None  # of the last apply; None if there was none, or an earlier release did it
    pending: frozenset[str] = frozenset()  # edits that have not taken effect yet
    ever: frozenset[str] = frozenset()  # rows that were applied at some time, and may now be leftovers

    def is_edit(self, key: str, digest: str) -> bool:
        """Tell whether a wanted row with this digest is new, has changed since the last apply, or is still pending."""
        return self.digests is None or self.digests.get(key) != digest or key in self.pending

    def is_only_rekeyed(self, key: str, digest: str) -> bool:
        """Tell whether an account's row is unchanged, except that its password's digest was made with another
        cookie.

        Nothing can then tell whether the password was edited. An account's digest is `ROW:COOKIE:PASSWORD`.
        """
        before = (self.digests or {}).get(key, "").split(":")
        now = digest.split(":")
        return before[0] == now[0] and before[1:2] != now[1:2]

    def has_other_password(self, key: str, digest: str) -> bool:
        """Tell whether an account is known to have been applied with another password than the one in this digest."""
        before = (self.digests or {}).get(key, "").split(":")
        now = digest.split(":")
        return before[1:2] == now[1:2] and before[2:] != now[2:]


def wanted(settings: Settings, definitions: Definitions | None, quorum_vhosts: tuple[str, ...] = ()) -> Wanted:
    """Return the wanted rows for these settings and definitions, with their digests."""
    entries = {rows.key(QUORUM_VHOSTS, {"name": entry}): entry for entry in quorum_vhosts}
    recorded = _rows_by_key(as_recorded(settings), definitions)
    digests = {key: _digest(section, row, settings) for key, (section, row) in recorded.items()}
    # The recorded rows differ only in the limits of accounts.
    accounts = _rows_by_key(settings, {"users": (definitions or {}).get("users", [])})
    recorded.update((key, entry) for key, entry in accounts.items() if entry[0] == "users")
    return Wanted(recorded, entries, digests | dict.fromkeys(entries, ""))


def _rows_by_key(settings: Settings, definitions: Definitions | None) -> dict[str, tuple[str, Row]]:
    """Return each row of the desired state with its section, by key. Accounts keep their plain passwords."""
    desired: dict[str, Any] = document(settings, definitions, hashed=False)
    all_rows = ((section, row) for section in rows.SECTIONS for row in desired.get(section, ()))
    return {rows.key(section, row): (section, row) for section, row in all_rows if not _belongs_to_broker(section, row)}


def history(record: Mapping[str, Any], in_force: Wanted | None = None) -> History:
    """Read the history from the cluster's record of its provisioning, the value of our global parameter.

    An earlier release records no digests. Pass what it has provisioned as `in_force`, if its stamp shows what that was.
    """
    made_keys = frozenset(
        rows.key(_MADE[kind][0], {"vhost": vhost, _MADE[kind][1]: name})
        for kind, vhost, name in made_things(record)
        if kind in _MADE
    )
    if last_applied := applied.read(record, with_definitions=False):
        return History(
            last_applied.digests,
            frozenset(last_applied.pending),
            made_keys.union(last_applied.digests, last_applied.left),
        )
    return History(in_force.digests if in_force else None, ever=made_keys)


def made_things(record: Mapping[str, Any]) -> frozenset[leftovers.Thing]:
    """Return the accounts, permissions and queues that the record lists as provisioned."""
    try:
        return leftovers.read(record.get("made", ()))
    except (TypeError, ValueError):  # Any administrator may have overwritten the record.
        return frozenset()


def thing(section: str, row: Row) -> leftovers.Thing | None:
    """Return a row as the record's list "made" has it, or None unless it is an account, a permission or a queue."""
    kind = next((kind for kind, (listed_in, _) in _MADE.items() if listed_in == section), None)
    return (kind, row.get("vhost", ""), row[_MADE[kind][1]]) if kind else None


def is_ours(section: str, row: Row) -> bool:
    """Tell whether the row is one of the policies that rmqcluster gives to every vhost that it provisions."""
    return section in ("policies", "parameters") and row.get("name") == PARAMETER


def policy_copies(rows_wanted: Wanted, vhost: str, version: str) -> Iterator[tuple[str, Row]]:
    """Yield the section and row of each policy that a conversion would add to this vhost.

    A vhost that has quorum queues from the start needs these copies too, so that its policies apply to those queues.
    """
    # An older RabbitMQ may have no policies for a single type of queue. `up` refuses RMQCLUSTER_QUORUM_VHOSTS there.
    if is_older(version, OLDEST):
        return
    policies = [row for row in rows_wanted.of("policies") if row["vhost"] == vhost]
    parameters = [row for row in rows_wanted.of("parameters") if row["vhost"] == vhost]
    operator_policies = [
        {**row["value"], "name": row["name"]} for row in parameters if row["component"] == OPERATOR_POLICY
    ]
    for copy in _copies(policies, version, is_operator=False):
        yield "policies", copy.row(vhost)
    for copy in _copies(operator_policies, version, is_operator=True):
        value = {name: part for name, part in copy.row(vhost).items() if name not in ("vhost", "name")}
        yield "parameters", {"vhost": vhost, "component": OPERATOR_POLICY, "name": copy.name, "value": value}


def _copies(policies: list[Any], version: str, *, is_operator: bool) -> list[QueuePolicy]:
    """Return the copies for quorum queues that these policies need in a vhost that has no queues yet."""
    # Skip malformed rows here. The import will say what is wrong with them.
    usable = [row for row in policies if "pattern" in row and isinstance(row.get("definition"), dict)]
    queue_policies = [QueuePolicy.of({**row, "names": ()}, ()) for row in usable]
    return PolicyTranslation(queue_policies, version, is_operator).additions((), (), for_new_queues=True)[0]


def _belongs_to_broker(section: str, row: Row) -> bool:
    """Tell whether this is a row that an export contains, but that is not the operator's to define."""
    name = str(row.get("name"))
    if section == "global_parameters":
        return name in _OF_THE_CLUSTER or large_parameters.is_part(name, of=PARAMETER)
    if section in ("policies", "parameters"):
        return deliveries.is_derived(section, row)
    return row.get("user") == "guest" or (section in ("queues", "exchanges") and name.startswith("amq."))


def _digest(section: str, row: Row, settings: Settings) -> str:
    """Return the digest of a row's content. For an account with a plain password, that password's digest follows."""
    sealed_row = applied.sealed(section, row, settings.cookie)
    row_digest = rows.digest([rows.essence(section, sealed_row), sealed_row.get(rows.SEALED)])
    return (
        f"{row_digest}:{sealed_row[applied.PASSWORD_DIGEST]}" if applied.PASSWORD_DIGEST in sealed_row else row_digest
    )


def default_rows(account: Account, wanted: Wanted) -> Iterator[tuple[str, Row]]:
    """Yield the section and row of all that this account needs, to be imported after `wanted`.

    It gets full permissions in every wanted vhost, not only in its own. If `wanted` has an account of the same name,
    that one wins, and nothing is yielded.
    """
    if any(row["name"] == account.name for row in wanted.of("users")):
        return
    vhosts = [row["name"] for row in wanted.of("vhosts")]
    if account.vhost not in vhosts:
        metadata = {DEFAULT_TYPE: "quorum"} if wanted.is_quorum(account.vhost) else {}
        yield "vhosts", {"name": account.vhost, "metadata": metadata}
        # Give the new vhost what every vhost gets, by copying it from the first one.
        for section, row in wanted.rows.values():
            is_in_every_vhost = is_ours(section, row) or row.get("user") == MONITOR_USER
            if is_in_every_vhost and row["vhost"] == vhosts[0]:
                yield section, {**row, "vhost": account.vhost}
        vhosts.append(account.vhost)
    yield "users", with_hash({"name": account.name, "password": account.password.value, "tags": [str(account.rights)]})
    for vhost in vhosts:
        yield "permissions", {"user": account.name, "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}
