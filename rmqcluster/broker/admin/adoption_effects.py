"""Works out what an adoption would do to a cluster's existing queues and exchanges, and what is unknown about them.

An adoption takes over a RabbitMQ cluster that rmqcluster did not found: its members are restarted under supervisors,
and our definitions are imported. `adoption_plan` adds these effects to its plan. The functions do no I/O.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

from rmqcluster.base.text import listed
from rmqcluster.broker.admin.policy_effects import Sections, lower_limits, other_changes, queue_limits
from rmqcluster.broker.definitions.exchange_types import DELAYED, Routing, routing, unknown_plugins
from rmqcluster.broker.definitions.reading import identity, lacking_plugin
from rmqcluster.broker.definitions.rows import essence, label
from rmqcluster.broker.node.existing import ExistingCluster

CHECK = "check"  # it needs the operator's attention
CHANGE = "change"  # the adoption changes it
REFUSE = "refuse"  # it prevents the adoption


class AdoptionEffect(NamedTuple):
    """One line of the plan: the kind of object, CHECK, CHANGE or REFUSE, the object's name, and an explanation."""

    section: str
    action: str
    name: str
    detail: str


def of_plugins(cluster: ExistingCluster, intended: Collection[str]) -> Iterator[AdoptionEffect]:
    """Yield warnings about unknown plugins, and about the exchanges and parameters that depend on a plugin.

    `intended` are the plugins that the members will have once they run under rmqcluster. A plugin counts as unknown if
    RabbitMQ does not ship it, and gets a warning only if it is enabled now and stays so.
    """
    enabled = {plugin for node in cluster.nodes.values() for plugin in node.plugins}
    for plugin in unknown_plugins(enabled.intersection(intended)):
        detail = "is unknown to rmqcluster: what it stores may not survive a restart, and is in no backup"
        yield AdoptionEffect("plugins", CHECK, plugin, detail)
    for section, field in (("exchanges", "type"), ("parameters", "component")):
        for row in cluster.definitions.get(section, ()):
            feature = str(row.get(field))
            name = label(section, row)
            if (needed := lacking_plugin(feature, intended)) and not lacking_plugin(feature, enabled):
                yield AdoptionEffect(section, CHECK, name, f"stops working without {needed} in enabled_plugins")
            elif section == "exchanges" and feature == DELAYED:
                yield AdoptionEffect(section, CHECK, name, "its waiting messages have one copy, and are in no backup")
            elif field in row and section == "exchanges" and routing(feature, {}) is Routing.UNKNOWN:
                detail = f"its type {feature} is unknown to rmqcluster, and so is whether it holds messages"
                yield AdoptionEffect(section, CHECK, name, detail)


def of_import(cluster: ExistingCluster, wanted: Sections) -> Iterator[AdoptionEffect]:
    """Yield the effects that importing the `wanted` definitions would have on the existing queues and exchanges."""
    yield from _of_policies(cluster, wanted)
    yield from _of_default_types(cluster, wanted)
    yield from _of_bindings(cluster.definitions, wanted)
    yield from _of_queue_limits(cluster, wanted)


def _of_policies(cluster: ExistingCluster, wanted: Sections) -> Iterator[AdoptionEffect]:
    """Yield what the new policies change for each queue.

    A length or size limit is refused if it would drop messages at once: a classic or quorum queue already exceeds it,
    unless it is a quorum queue that rejects publishers. Any other lowered limit is only a change.
    """
    facts = {(queue.vhost, queue.name): queue for queue in cluster.queues.queues}
    arguments = {(row["vhost"], row["name"]): row.get("arguments") for row in cluster.definitions.get("queues", ())}
    queues = [
        {"vhost": queue.vhost, "name": queue.name, "type": queue.kind.value, "arguments": arguments.get(name)}
        for name, queue in sorted(facts.items())
    ]
    version = next((node.version for node in cluster.nodes.values()), "")
    for limit in lower_limits(queues, cluster.definitions, wanted, version):
        queue = facts[limit.vhost, limit.queue]
        if limit.drops(queue.messages, queue.size_bytes, consumers=None):
            detail = f"it has {queue.messages} messages, and {limit.consequence}; empty it, or edit the policy"
            yield AdoptionEffect("existing_queues", REFUSE, queue.label, detail)
        else:
            yield AdoptionEffect("existing_queues", CHANGE, queue.label, limit.consequence)
    for vhost, name, change in other_changes(queues, cluster.definitions, wanted, version):
        yield AdoptionEffect("existing_queues", CHANGE, f"{vhost} {name}", change)


def _of_default_types(cluster: ExistingCluster, wanted: Sections) -> Iterator[AdoptionEffect]:
    """Yield the durable queues that have their vhost's default queue type now, but no longer after the import."""
    old_defaults, new_defaults = (
        {row["name"]: essence("vhosts", row)["default_queue_type"] for row in definitions.get("vhosts", ())}
        for definitions in (cluster.definitions, wanted)
    )
    for queue in sorted(cluster.queues.queues, key=lambda queue: queue.label):
        new_default = new_defaults.get(queue.vhost)
        if (
            new_default
            and queue.durable
            and queue.kind.value == (old_defaults.get(queue.vhost) or "classic") != new_default
        ):
            detail = f"the default queue type becomes {new_default}, so declaring it without its type fails"
            yield AdoptionEffect("existing_queues", CHANGE, queue.label, detail)


def _of_bindings(present: Sections, wanted: Sections) -> Iterator[AdoptionEffect]:
    """Yield the exchanges that spread messages over their bindings, such as by a hash, and would get a new binding."""
    destinations = defaultdict(set)
    for row in present.get("bindings", ()):
        destinations[row["vhost"], row["source"]].add(row["destination"])
    present_bindings = {identity("bindings", row) for row in present.get("bindings", ())}
    sources_of_new_bindings = {
        (row["vhost"], row["source"])
        for row in wanted.get("bindings", ())
        if identity("bindings", row) not in present_bindings
    }
    for row in present.get("exchanges", ()):
        name = row["vhost"], row["name"]
        is_spreading = routing(str(row.get("type")), row.get("arguments") or {}) in (Routing.RING, Routing.POSITION)
        if is_spreading and name in sources_of_new_bindings and destinations[name]:
            detail = f"it gets another binding, so some keys leave {listed(tuple(sorted(destinations[name])))}"
            yield AdoptionEffect("exchanges", CHANGE, label("exchanges", row), detail)


def _of_queue_limits(cluster: ExistingCluster, wanted: Sections) -> Iterator[AdoptionEffect]:
    """Refuse the vhosts whose `max-queues` leaves no room for the new queues.

    The present limit counts, because RabbitMQ checks an import against the limit that is in force before it.
    """
    present = {(queue.vhost, queue.name) for queue in cluster.queues.queues}
    counts = Counter(vhost for vhost, _ in present)
    added = Counter(row["vhost"] for row in wanted.get("queues", ()) if (row["vhost"], row["name"]) not in present)
    for vhost, limit in queue_limits(cluster.definitions.get("parameters", ())).items():
        if added[vhost] and (needed := counts[vhost] + added[vhost]) > limit:
            yield AdoptionEffect("vhosts", REFUSE, vhost, f"its max-queues is {limit}; raise it to {needed} or more")
