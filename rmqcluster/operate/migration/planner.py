"""Decides what a migration copies, from the facts of the *source* (the old broker) and the *target* (this cluster).

"Here" is this cluster, and "there" is the source. A row that already exists here is left as it is, with two exceptions.
An unchanged copy of an account, permission, policy or limit follows a later change at the source. And before RabbitMQ
4.0, a vhost gets its default queue type stored. Queues and policies are planned in `queues.py`. Nothing here contacts a
broker.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.text import listed, printable
from rmqcluster.broker.definitions import exchange_types, rows
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.disconnections import disconnections
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.policy_resolver import policy_rule
from rmqcluster.broker.definitions.reading import BUILT_IN, lacking_plugin
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.conversion import planner as conversion_planner
from rmqcluster.operate.conversion.queues import PROPERTIES_BYTES
from rmqcluster.operate.migration import limits
from rmqcluster.operate.migration.binding_types import BindingTypes, arguments_hash
from rmqcluster.operate.migration.journal import Migration
from rmqcluster.operate.migration.plan import EDITABLE, MigratedQueue, MigrationPlan, Sections, digest_of
from rmqcluster.operate.migration.queues import OPERATOR_POLICY, TargetFacts, VhostQueues
from rmqcluster.operate.migration.source import (
    ANY_NAME,
    SourceFacts,
    forwarder_rights,
    needs_configure,
    sections_by_vhost,
)
from rmqcluster.operate.transfer.binding import TABLE

# The sections in the order of their import. Policies come before queues, so that they apply from the start.
SECTIONS = (
    *("users", "vhosts", "permissions", "policies", "parameters"),
    *("exchanges", "topic_permissions", "queues", "bindings"),
)
# Global parameters that describe the source itself, and plugins that no client needs. Neither is worth a note.
_OWN_PARAMETERS = ("cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value")
_NO_CLIENT_NEEDS = ("rabbitmq_management", "rabbitmq_web_dispatch", "rabbitmq_prometheus", "rabbitmq_peer_discovery")
_KEEP_CLASSIC = f"mark some as classic on purpose (the global parameter {on_purpose.PARAMETER})"


def decide(
    name: str, source: SourceFacts, target: TargetFacts, selected: Collection[str], begun: Migration | None = None
) -> MigrationPlan:
    """Return the plan for migrating the `selected` vhosts, or all if none is selected, from the source called
    `name`.

    `begun` is the migration that is under way, if any. What it has copied may since have changed on either side.

    Raises OperationRefused if the source is this cluster, and WrongArgument for a vhost that it does not have.
    """
    if _cluster_id(source.definitions) == _cluster_id(target.definitions) is not None:
        raise OperationRefused(f"{name} is this cluster itself; --from names the broker that you leave", code="same")
    source_vhosts = {row["name"]: row for row in source.definitions["vhosts"]}
    if unknown := sorted(set(selected) - source_vhosts.keys()):
        raise WrongArgument(
            printable(f"the source has no vhost {unknown[0]}; it has {listed(tuple(source_vhosts), 20)}")
        )
    under_way = begun.vhosts if begun else {}
    copied = begun.copied if begun else {}
    planner = _Planner(source, target, sorted(set(selected) or source_vhosts), under_way, copied)
    vhosts = {vhost: planner.vhost(source_vhosts[vhost]) for vhost in planner.names}
    there = source.by_vhost(vhosts)
    here = sections_by_vhost(target.definitions)
    binding_types = BindingTypes()
    queue_plans = [
        VhostQueues(
            vhost, row["default_queue_type"], there[vhost], replace(target, definitions=here[vhost]), binding_types
        )
        for vhost, row in vhosts.items()
    ]
    definitions = planner.definitions(list(vhosts.values()), queue_plans, is_all=not selected)
    additions = planner.additions(definitions)
    queues = tuple(queue for queue_plan in queue_plans for queue in queue_plan.queues)
    added = sections_by_vhost(additions)
    clashes = [(clash, clash.vhost in under_way) for queue_plan in queue_plans for clash in queue_plan.clashes]
    free_bytes = [member.disk_bytes for member in target.cluster.members if member.disk_bytes is not None]
    return MigrationPlan(
        *(name, source.version, tuple(vhosts), definitions, additions, queues),
        translated=tuple(concern for queue_plan in queue_plans for concern in queue_plan.translated),
        stays_classic=tuple(concern for queue_plan in queue_plans for concern in queue_plan.stays_classic),
        left_out=(*planner.left_out, *(concern for queue_plan in queue_plans for concern in queue_plan.left_out)),
        caveats=(
            *planner.caveats,
            *(concern for queue_plan in queue_plans for concern in queue_plan.caveats),
            *planner.notes(queues),
            *(
                Concern(ConcernKind.DISCONNECTION, f"in this cluster, {disconnection}")
                for disconnection in disconnections(target.cluster.version, target.definitions, additions)
            ),
        ),
        refusals=(
            *planner.refusals,
            *(clash for clash, is_under_way in clashes if not is_under_way),
            *(refusal for vhost in vhosts for refusal in _exceeded(vhost, there[vhost], here[vhost], added[vhost])),
            *planner.unfit(additions, queues),
        ),
        free_bytes=min(free_bytes, default=None),
    )


class _Planner:
    """Plans all but the queues and policies, and collects the concerns that it meets.

    `names` are the vhosts to migrate, and `under_way` those that are being forwarded already. `copied` has the digests
    of the rows as they were last copied.
    """

    def __init__(
        self,
        source: SourceFacts,
        target: TargetFacts,
        names: Sequence[str],
        under_way: Collection[str],
        copied: Mapping[str, str],
    ) -> None:
        self._source = source
        self._target = target
        self.names = names
        self._under_way = under_way
        self._here = {
            rows.key(section, row): row for section in SECTIONS for row in target.definitions.get(section, ())
        }
        self._typed_here = {
            (rows.key("bindings", row), arguments_hash(row)) for row in target.definitions.get("bindings", ())
        }
        self._copied = copied
        self._selected = set(names)
        self._pinned: list[Row] = []  # existing vhosts in which the default queue type has to be stored
        self.left_out: list[Concern] = []
        self.caveats: list[Concern] = []
        self.refusals: list[Concern] = []

    def vhost(self, source_row: Row) -> Row:
        """Return the row that this vhost of the source has here, always with an explicit default queue type.

        Before RabbitMQ 4.0, clients can declare a quorum queue without naming a type only if the vhost stores a
        default, even if that is "classic".
        """
        existing_row = self._here.get(rows.key("vhosts", source_row))
        cluster = self._target.cluster
        fields = {**((existing_row or source_row).get("metadata") or {}), **(existing_row or source_row)}
        named_type = fields.get("default_queue_type")
        stored_type = named_type if named_type in (CLASSIC, QUORUM, "stream") else None
        default = stored_type or (cluster.default if existing_row else CLASSIC)
        metadata = {
            "description": fields.get("description") or "",
            "tags": sorted(rows.tags(fields)),
            "default_queue_type": default,
        }
        row = {"name": source_row["name"], **metadata, "metadata": metadata}
        if existing_row and not stored_type and is_older(cluster.version, "4.0"):
            self._pinned.append(row)
        return row

    def definitions(self, vhosts: Sequence[Row], parts: Sequence[VhostQueues], *, is_all: bool) -> Sections:
        """Return all definitions of the migrated vhosts, translated for this cluster.

        `parts` have each vhost's queues and policies. With `is_all`, even accounts without a permission in these vhosts
        are included.
        """
        users = list(self._users(is_all))
        accounts = {row["name"] for row in users}
        sections = {
            name: [row for row in self._source_rows(name) if row["user"] in accounts]
            for name in SECTIONS
            if "permissions" in name
        }
        sections |= {"users": users, "vhosts": list(vhosts), "exchanges": list(self._exchanges())}
        sections |= {"parameters": list(self._limits()), "policies": [], "queues": []}
        for part in parts:
            for name, listing in part.definitions().items():
                sections[name] += listing
        sections["bindings"] = list(self._bindings(sections, parts))
        return {name: sections[name] for name in SECTIONS}

    def additions(self, definitions: Sections) -> Sections:
        """Return the rows of `definitions` that have to be imported.

        This also notes the new queues to which one of this cluster's own policies may apply.
        """
        due_rows = {name: [row for row in definitions[name] if self._is_due(name, row)] for name in SECTIONS}
        accounts = {row["name"] for row in (*due_rows["users"], *self._target.definitions["users"])}
        for name in ("permissions", "topic_permissions"):
            due_rows[name] = [row for row in due_rows[name] if row["user"] in accounts]
        copied_policies = {rows.key("policies", row) for row in definitions["policies"]}
        by_vhost = sections_by_vhost({"queues": due_rows["queues"]})
        for policy in self._target.definitions["policies"]:
            rule = policy_rule(policy)
            queues = by_vhost[policy["vhost"]]["queues"]
            of_fitting_type = (
                row["name"] for row in queues if rule.fits(row["arguments"][TYPE], self._target.cluster.version)
            )
            matched_names = tuple(name for name in of_fitting_type if rule.matches(name) is not False)
            if matched_names and rows.key("policies", policy) not in copied_policies:
                note = f"this cluster's policy {policy['name']} may apply to it"
                self.caveats += [Concern(ConcernKind.POLICY, note, "", policy["vhost"], name) for name in matched_names]
        return due_rows | {"vhosts": due_rows["vhosts"] + self._pinned}

    def _is_due(self, section: str, row: Row) -> bool:
        """Tell whether to import this row. Record a clash if an exchange or editable row conflicts with ours.

        An *editable* row is an account, permission, policy or limit. If it was changed here since it was copied, it is
        left that way. If it was deleted here, it is copied again only once the source has changed it, or if its vhost
        is not being forwarded. Any other row that is missing here is always imported.
        """
        key = rows.key(section, row)
        source_digest = digest_of(section, row)
        existing_row = self._here.get(key)
        copied_digest = self._copied.get(key)
        if TABLE in row:  # a binding whose arguments' types matter
            return (key, arguments_hash(row)) not in self._typed_here
        if existing_row is None:
            return copied_digest != source_digest or ("vhost" in row and row["vhost"] not in self._under_way)
        if copied_digest == source_digest:
            return False
        if section not in (*EDITABLE, "exchanges") or digest_of(section, existing_row) == source_digest:
            return False
        if digest_of(section, existing_row) == copied_digest:  # Only the source has changed it.
            return True
        problem = f"{rows.in_words(section, row)} is here already, and differs"
        if section == "exchanges" and row["vhost"] not in self._under_way:
            self.refusals.append(Concern(ConcernKind.CLASH, problem, "delete it here, or leave its vhost out"))
        else:
            self.caveats.append(Concern(ConcernKind.CLASH, problem, "it stays as it is here"))
        return False

    def _source_rows(self, section: str) -> list[Row]:
        """Return the source's rows of this section that belong to the migrated vhosts."""
        return [row for row in self._source.definitions[section] if row.get("vhost") in self._selected]

    def _users(self, is_all: bool) -> Iterator[Row]:
        """Yield the accounts to copy, and note those that are left out."""
        with_permission = {row["user"] for row in self._source_rows("permissions")}
        connection_counts = Counter(row.get("user") for row in self._source.activity.connections)
        for user in self._source.definitions["users"]:
            name = user["name"]
            existing_row = self._here.get(rows.key("users", user))
            if name.startswith(MIGRATION_ACCOUNT) or not (is_all or name in with_permission):
                continue
            is_copied = rows.key("users", user) in self._copied
            if name == "guest" or (
                existing_row and not is_copied and existing_row.get("password_hash") != user.get("password_hash")
            ):
                why = "has another account of that name" if existing_row else "never has that account"
                problem = f"the account {name} and its permissions: this cluster {why}"
                problem += (
                    f", and {connection_counts[name]} connections to the source use it"
                    if connection_counts[name]
                    else ""
                )
                fix = "give its clients an account of their own at the source, and run this again"
                self.left_out.append(Concern(ConcernKind.CLASH, problem, fix))
                continue
            yield {**user, "tags": sorted(rows.tags(user) - {TAG})}

    def _exchanges(self) -> Iterator[Row]:
        """Yield the exchanges to copy, and record a refusal for each whose type this cluster lacks."""
        for row in self._source_rows("exchanges"):
            if row["name"].startswith("amq.") or "x-internal-purpose" in row["arguments"]:
                continue
            if row["type"] not in self._target.exchange_types:
                plugin = lacking_plugin(row["type"], ()) or "its plugin"
                problem = f"the exchange {row['name']} has the type {row['type']}, which this cluster does not have"
                self.refusals.append(
                    Concern(ConcernKind.PLUGIN, problem, f"add {plugin} to enabled_plugins", row["vhost"])
                )
            yield row

    def _limits(self) -> Iterator[Row]:
        """Yield the vhosts' limits, and note the other parameters that are not copied, such as shovels."""
        for row in self._source_rows("parameters"):
            if row["component"] == limits.LIMITS:
                yield row
            elif row["component"] != OPERATOR_POLICY:
                note = f"the {row['component']} {row['name']} goes on running at the source"
                fix = "to move it, delete it there and then declare it here"
                self.left_out.append(Concern(ConcernKind.LINK, note, fix, row["vhost"]))
        names = (str(row["name"]) for row in self._source.definitions["global_parameters"])
        if uncopied_names := tuple(
            name for name in names if name not in _OWN_PARAMETERS and not name.startswith(PARAMETER)
        ):
            self.left_out.append(Concern(ConcernKind.PLUGIN, f"the global parameters {listed(uncopied_names, 20)}"))

    def _bindings(self, sections: Sections, parts: Sequence[VhostQueues]) -> Iterator[Row]:
        """Yield the bindings whose ends will both exist here, and note those whose source exchange will not."""
        exchanges = {
            (row["vhost"], row["name"]) for row in (*sections["exchanges"], *self._target.definitions["exchanges"])
        }
        exchanges |= {(vhost, name) for vhost in self.names for name in BUILT_IN}
        destinations = {"exchange": exchanges, "queue": {(row["vhost"], row["name"]) for row in sections["queues"]}}
        for row in (row for part in parts for row in part.bindings):
            if (row["vhost"], row["destination"]) not in destinations[row["destination_type"]]:
                continue
            if (row["vhost"], row["source"]) in exchanges:
                yield row
            else:
                problem = f"the {rows.in_words('bindings', row)}: only RabbitMQ or a plugin makes that exchange"
                queue = row["destination"] if row["destination_type"] == "queue" else ""
                self.left_out.append(Concern(ConcernKind.PLUGIN, problem, vhost=row["vhost"], queue=queue))

    def notes(self, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        """Yield the general caveats: about plugins, the forwarder's rights, and clients that could not be checked."""
        source_plugins = self._source.plugins
        target_plugins = self._target.plugins
        if source_plugins is None or target_plugins is None:
            yield Concern(ConcernKind.PLUGIN, "the plugins were not compared: statistics are off, or not there yet")
        elif missing := tuple(
            name for name in source_plugins if name not in target_plugins and not name.startswith(_NO_CLIENT_NEEDS)
        ):
            note = f"plugins that only the source has: {listed(missing, 20)}"
            yield Concern(ConcernKind.PLUGIN, note, "add those that you need to enabled_plugins")
        if unknown := tuple(exchange_types.unknown_plugins(source_plugins or ())):
            note = f"whatever these plugins store at the source is unknown, and is not moved: {listed(unknown, 20)}"
            yield Concern(ConcernKind.PLUGIN, note)
        yield from self._wider_rights(queues)
        if any(queue.old_type != queue.arguments[TYPE] for queue in queues):
            shows_consumers = self._source.activity.consumers is not None and is_older(self._source.version, "4.0")
            unchecked = "clients that are not connected now" if shows_consumers else "clients"
            yield Concern(
                ConcernKind.GLOBAL_QOS, f"{unchecked} were not checked for global QoS and exclusive consumers"
            )

    def _wider_rights(self, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        """Yield a caveat for each vhost in which the source's version makes the forwarder need `configure` rights."""
        version = self._source.version
        forwarded: dict[str, list[str]] = defaultdict(list)
        for queue in queues if needs_configure(version) else ():
            forwarded[queue.vhost] += [queue.name] if queue.route else []
        for vhost, names in forwarded.items():
            scope = (
                "everything" if forwarder_rights(version, names)["configure"] == ANY_NAME else "the forwarded queues"
            )
            note = f"the forwarder's account may configure {scope} there: RabbitMQ {version} asks that for counting"
            yield Concern(ConcernKind.VERSION, note, vhost=vhost)

    def unfit(self, additions: Sections, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        """Yield the reasons why this cluster cannot take the migration now.

        The members' health matters only if queues or backlogs are added, since a new queue would get too few replicas
        while a member is away. Forwarding alone may go on.
        """
        cluster = self._target.cluster
        if cluster.is_too_old:
            problem = f"RabbitMQ {cluster.version} would refuse the declarations of a quorum queue's clients"
            yield Concern(ConcernKind.VERSION, problem, f"upgrade this cluster to RabbitMQ {OLDEST} first")
            return
        yield from limits.pattern_refusals(additions, cluster.version)
        yield from limits.cluster_refusals(cluster, len(additions["queues"]))
        quorum_count = sum(row["arguments"][TYPE] == QUORUM for row in additions["queues"])
        yield from conversion_planner.memory_refusals(cluster, quorum_count, _KEEP_CLASSIC)
        newly_forwarded = (queue for queue in queues if queue.route and queue.vhost not in self._under_way)
        needed_bytes = sum((queue.bytes or 0) + (queue.messages or 0) * PROPERTIES_BYTES for queue in newly_forwarded)
        if additions["queues"] or needed_bytes:
            yield from conversion_planner.cluster_refusals(cluster, needed_bytes, "move fewer vhosts at once")


def _exceeded(vhost: str, source: SourceFacts, here: Sections, added: Sections) -> Iterator[Concern]:
    """Yield a refusal for each of the vhost's limits that the migration would exceed.

    A vhost that gets no new queue here may stay above its limit on queues.
    """
    queues = {row["name"] for row in (*here["queues"], *added["queues"])} if added["queues"] else set()
    parameters = source.definitions["parameters"], [*added["parameters"], *here["parameters"]]
    return limits.refusals(vhost, *parameters, [name for _, name in source.activity.queues], queues)


def _cluster_id(definitions: Mapping[str, Sequence[Row]]) -> object:
    """Return the id that rmqcluster has stored in these definitions, or None for another kind of broker."""
    record = next((row.get("value") for row in definitions["global_parameters"] if row["name"] == PARAMETER), None)
    return record.get("cluster_id") if isinstance(record, dict) else None
