"""Decides a migration from the facts of the source and of this cluster. What is here already is never changed. Pure."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions import exchange_types, rows
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.policy_resolver import policy_rule
from rmqcluster.broker.definitions.reading import BUILT_IN, lacking_plugin
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.core.upkeep import listed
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

# In the order of their import. A queue meets its policies at once.
SECTIONS = (
    *("users", "vhosts", "permissions", "policies", "parameters"),
    *("exchanges", "topic_permissions", "queues", "bindings"),
)
_OWN_PARAMETERS = ("cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value")
_NO_CLIENT_NEEDS = ("rabbitmq_management", "rabbitmq_web_dispatch", "rabbitmq_prometheus", "rabbitmq_peer_discovery")


def decide(
    name: str, source: SourceFacts, target: TargetFacts, selected: Collection[str], begun: Migration | None = None
) -> MigrationPlan:
    """Of the `selected` vhosts, or all. What a migration that has `begun` copied may have changed since, on both sides.

    Raises OperationRefused if the source is this cluster, and WrongArgument for a vhost that it does not have.
    """
    if _cluster_id(source.definitions) == _cluster_id(target.definitions) is not None:
        raise OperationRefused(f"{name} is this cluster itself; --from names the broker that you leave", code="same")
    known = {row["name"]: row for row in source.definitions["vhosts"]}
    if unknown := sorted(set(selected) - known.keys()):
        raise WrongArgument(printable(f"the source has no vhost {unknown[0]}; it has {listed(tuple(known), 20)}"))
    under_way, copied = (begun.vhosts, begun.copied) if begun else ({}, {})
    planner = _Planner(source, target, sorted(set(selected) or known), under_way, copied)
    vhosts = {vhost: planner.vhost(known[vhost]) for vhost in planner.names}
    there, here, types = source.by_vhost(vhosts), sections_by_vhost(target.definitions), BindingTypes()
    parts = [
        VhostQueues(vhost, row["default_queue_type"], there[vhost], replace(target, definitions=here[vhost]), types)
        for vhost, row in vhosts.items()
    ]
    definitions = planner.definitions(list(vhosts.values()), parts, is_all=not selected)
    additions, queues = planner.additions(definitions), tuple(queue for part in parts for queue in part.queues)
    added = sections_by_vhost(additions)
    clashes = [(clash, clash.vhost in under_way) for part in parts for clash in part.clashes]
    sizes = [member.disk_bytes for member in target.cluster.members if member.disk_bytes is not None]
    return MigrationPlan(
        *(name, source.version, tuple(vhosts), definitions, additions, queues),
        translated=tuple(concern for part in parts for concern in part.translated),
        stays_classic=tuple(concern for part in parts for concern in part.stays_classic),
        left_out=(*planner.left_out, *(concern for part in parts for concern in part.left_out)),
        caveats=(*planner.caveats, *(concern for part in parts for concern in part.caveats), *planner.notes(queues)),
        refusals=(
            *planner.refusals,
            *(clash for clash, is_known in clashes if not is_known),
            *(refusal for vhost in vhosts for refusal in _exceeded(vhost, there[vhost], here[vhost], added[vhost])),
            *planner.unfit(additions, queues),
        ),
        free_bytes=min(sizes, default=None),
    )


class _Planner:
    def __init__(
        self,
        source: SourceFacts,
        target: TargetFacts,
        names: Sequence[str],
        under_way: Collection[str],
        copied: Mapping[str, str],
    ) -> None:
        self._source, self._target, self.names, self._under_way = source, target, names, under_way
        self._here = {
            rows.key(section, row): row for section in SECTIONS for row in target.definitions.get(section, ())
        }
        self._typed_here = {
            (rows.key("bindings", row), arguments_hash(row)) for row in target.definitions.get("bindings", ())
        }
        self._copied, self._selected = copied, set(names)
        self._pinned: list[Row] = []
        self.left_out: list[Concern] = []
        self.caveats: list[Concern] = []
        self.refusals: list[Concern] = []

    def vhost(self, given: Row) -> Row:
        """Before RabbitMQ 4.0, clients can declare a quorum queue without a type only where "classic" is stored."""
        here, cluster = self._here.get(rows.key("vhosts", given)), self._target.cluster
        about = {**((here or given).get("metadata") or {}), **(here or given)}
        stored = (
            about.get("default_queue_type") if about.get("default_queue_type") in (CLASSIC, QUORUM, "stream") else None
        )
        default = stored or (cluster.default if here else CLASSIC)
        metadata = {
            "description": about.get("description") or "",
            "tags": sorted(rows.tags(about)),
            "default_queue_type": default,
        }
        row = {"name": given["name"], **metadata, "metadata": metadata}
        if here and not stored and is_older(cluster.version, "4.0"):
            self._pinned.append(row)
        return row

    def definitions(self, vhosts: Sequence[Row], parts: Sequence[VhostQueues], *, is_all: bool) -> Sections:
        users = list(self._users(is_all))
        accounts = {row["name"] for row in users}
        sections = {
            name: [row for row in self._given(name) if row["user"] in accounts]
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
        new = {name: [row for row in definitions[name] if self._is_due(name, row)] for name in SECTIONS}
        accounts = {row["name"] for row in (*new["users"], *self._target.definitions["users"])}
        for name in ("permissions", "topic_permissions"):
            new[name] = [row for row in new[name] if row["user"] in accounts]
        copied = {rows.key("policies", row) for row in definitions["policies"]}
        by_vhost = sections_by_vhost({"queues": new["queues"]})
        for policy in self._target.definitions["policies"]:
            rule, queues = policy_rule(policy), by_vhost[policy["vhost"]]["queues"]
            fitting = (row["name"] for row in queues if rule.fits(row["arguments"][TYPE], self._target.cluster.version))
            matched = tuple(name for name in fitting if rule.matches(name) is not False)
            if matched and rows.key("policies", policy) not in copied:
                words = f"this cluster's policy {policy['name']} may apply to it"
                self.caveats += [Concern(ConcernKind.POLICY, words, "", policy["vhost"], name) for name in matched]
        return new | {"vhosts": new["vhosts"] + self._pinned}

    def _is_due(self, section: str, row: Row) -> bool:
        """What was changed or deleted here since its copy stays so."""
        key, wanted = rows.key(section, row), digest_of(section, row)
        here, copied = self._here.get(key), self._copied.get(key)
        if TABLE in row:
            return (key, arguments_hash(row)) not in self._typed_here
        if here is None:
            return copied != wanted or ("vhost" in row and row["vhost"] not in self._under_way)
        if copied == wanted:
            return False
        if section not in (*EDITABLE, "exchanges") or digest_of(section, here) == wanted:
            return False
        if digest_of(section, here) == copied:
            return True
        words = f"{rows.in_words(section, row)} is here already, and differs"
        if section == "exchanges" and row["vhost"] not in self._under_way:
            self.refusals.append(Concern(ConcernKind.CLASH, words, "delete it here, or leave its vhost out"))
        else:
            self.caveats.append(Concern(ConcernKind.CLASH, words, "it stays as it is here"))
        return False

    def _given(self, section: str) -> list[Row]:
        return [row for row in self._source.definitions[section] if row.get("vhost") in self._selected]

    def _users(self, is_all: bool) -> Iterator[Row]:
        admitted = {row["user"] for row in self._given("permissions")}
        connected = Counter(row.get("user") for row in self._source.activity.connections)
        for user in self._source.definitions["users"]:
            name, here = user["name"], self._here.get(rows.key("users", user))
            if name.startswith(MIGRATION_ACCOUNT) or not (is_all or name in admitted):
                continue
            is_copied = rows.key("users", user) in self._copied
            if name == "guest" or (here and not is_copied and here.get("password_hash") != user.get("password_hash")):
                why = "has another account of that name" if here else "never has that account"
                words = f"the account {name} and its permissions: this cluster {why}"
                words += f", and {connected[name]} connections to the source use it" if connected[name] else ""
                fix = "give its clients an account of their own at the source, and run this again"
                self.left_out.append(Concern(ConcernKind.CLASH, words, fix))
                continue
            yield {**user, "tags": sorted(rows.tags(user) - {TAG})}

    def _exchanges(self) -> Iterator[Row]:
        for row in self._given("exchanges"):
            if row["name"].startswith("amq.") or "x-internal-purpose" in row["arguments"]:
                continue
            if row["type"] not in self._target.exchange_types:
                plugin = lacking_plugin(row["type"], ()) or "its plugin"
                words = f"the exchange {row['name']} has the type {row['type']}, which this cluster does not have"
                self.refusals.append(
                    Concern(ConcernKind.PLUGIN, words, f"add {plugin} to enabled_plugins", row["vhost"])
                )
            yield row

    def _limits(self) -> Iterator[Row]:
        for row in self._given("parameters"):
            if row["component"] == limits.LIMITS:
                yield row
            elif row["component"] != OPERATOR_POLICY:
                words = f"the {row['component']} {row['name']} goes on running at the source"
                fix = "to move it, delete it there and then declare it here"
                self.left_out.append(Concern(ConcernKind.LINK, words, fix, row["vhost"]))
        names = (str(row["name"]) for row in self._source.definitions["global_parameters"])
        if others := tuple(name for name in names if name not in _OWN_PARAMETERS and not name.startswith(PARAMETER)):
            self.left_out.append(Concern(ConcernKind.PLUGIN, f"the global parameters {listed(others, 20)}"))

    def _bindings(self, sections: Sections, parts: Sequence[VhostQueues]) -> Iterator[Row]:
        exchanges = {
            (row["vhost"], row["name"]) for row in (*sections["exchanges"], *self._target.definitions["exchanges"])
        }
        exchanges |= {(vhost, name) for vhost in self.names for name in BUILT_IN}
        ends = {"exchange": exchanges, "queue": {(row["vhost"], row["name"]) for row in sections["queues"]}}
        for row in (row for part in parts for row in part.bindings):
            if (row["vhost"], row["destination"]) not in ends[row["destination_type"]]:
                continue
            if (row["vhost"], row["source"]) in exchanges:
                yield row
            else:
                words = f"the {rows.in_words('bindings', row)}: only RabbitMQ or a plugin makes that exchange"
                queue = row["destination"] if row["destination_type"] == "queue" else ""
                self.left_out.append(Concern(ConcernKind.PLUGIN, words, vhost=row["vhost"], queue=queue))

    def notes(self, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        theirs, ours = self._source.plugins, self._target.plugins
        if theirs is None or ours is None:
            yield Concern(ConcernKind.PLUGIN, "the plugins were not compared: statistics are off, or not there yet")
        elif missing := tuple(name for name in theirs if name not in ours and not name.startswith(_NO_CLIENT_NEEDS)):
            words = f"plugins that only the source has: {listed(missing, 20)}"
            yield Concern(ConcernKind.PLUGIN, words, "add those that you need to enabled_plugins")
        if unknown := tuple(exchange_types.unknown_plugins(theirs or ())):
            words = f"whatever these plugins store at the source is unknown, and is not moved: {listed(unknown, 20)}"
            yield Concern(ConcernKind.PLUGIN, words)
        yield from self._wider_rights(queues)
        if any(queue.old_type != queue.arguments[TYPE] for queue in queues):
            is_visible = self._source.activity.consumers is not None and is_older(self._source.version, "4.0")
            who = "clients that are not connected now" if is_visible else "clients"
            yield Concern(ConcernKind.GLOBAL_QOS, f"{who} were not checked for global QoS and exclusive consumers")

    def _wider_rights(self, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        version = self._source.version
        forwarded: dict[str, list[str]] = defaultdict(list)
        for queue in queues if needs_configure(version) else ():
            forwarded[queue.vhost] += [queue.name] if queue.route else []
        for vhost, names in forwarded.items():
            which = (
                "everything" if forwarder_rights(version, names)["configure"] == ANY_NAME else "the forwarded queues"
            )
            words = f"the forwarder's account may configure {which} there: RabbitMQ {version} asks that for counting"
            yield Concern(ConcernKind.VERSION, words, vhost=vhost)

    def unfit(self, additions: Sections, queues: Sequence[MigratedQueue]) -> Iterator[Concern]:
        """Forwarding alone goes on while a member is away. A new queue would get too few replicas."""
        cluster = self._target.cluster
        if cluster.is_too_old:
            words = f"RabbitMQ {cluster.version} would refuse the declarations of a quorum queue's clients"
            yield Concern(ConcernKind.VERSION, words, f"upgrade this cluster to RabbitMQ {OLDEST} first")
            return
        yield from limits.pattern_refusals(additions, cluster.version)
        yield from limits.cluster_refusals(cluster, len(additions["queues"]))
        new = (queue for queue in queues if queue.route and queue.vhost not in self._under_way)
        needed = sum((queue.bytes or 0) + (queue.messages or 0) * PROPERTIES_BYTES for queue in new)
        if additions["queues"] or needed:
            yield from conversion_planner.cluster_refusals(cluster, needed, "move fewer vhosts at once")


def _exceeded(vhost: str, source: SourceFacts, here: Sections, added: Sections) -> Iterator[Concern]:
    """A vhost that gets no new queue here may stay above its limit."""
    queues = {row["name"] for row in (*here["queues"], *added["queues"])} if added["queues"] else set()
    parameters = source.definitions["parameters"], [*added["parameters"], *here["parameters"]]
    return limits.refusals(vhost, *parameters, [name for _, name in source.activity.queues], queues)


def _cluster_id(definitions: Mapping[str, Sequence[Row]]) -> object:
    record = next((row.get("value") for row in definitions["global_parameters"] if row["name"] == PARAMETER), None)
    return record.get("cluster_id") if isinstance(record, dict) else None
