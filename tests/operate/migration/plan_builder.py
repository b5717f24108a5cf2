"""The definitions of a source, and the plans to migrate them."""

import re

from rmqcluster.broker.definitions.rows import SECTIONS
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts
from rmqcluster.operate.migration.planner import decide
from rmqcluster.operate.migration.queues import TargetFacts
from rmqcluster.operate.migration.source import Activity, SourceFacts

EMPTY = {name: [] for name in SECTIONS}
ADA = {"name": "ada", "password_hash": "HASH", "hashing_algorithm": "rabbit_password_hashing_md5", "tags": "management"}


def queue(name, kind="classic", vhost="shop", arguments=None, **more):
    counts = {"messages_ready": 2, "messages_unacknowledged": 1, "message_bytes": 30}
    return {"vhost": vhost, "name": name, "type": kind, "durable": True, "arguments": arguments or {}, **counts, **more}


def policy(name, pattern, definition, priority=0):
    scope = {"pattern": pattern, "apply-to": "all", "priority": priority}
    return {"vhost": "shop", "name": name, **scope, "definition": definition}


def permission(user, vhost="shop"):
    return {"user": user, "vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}


def exchange(name, kind="topic"):
    return {"vhost": "shop", "name": name, "type": kind, "durable": True, "auto_delete": False, "arguments": {}}


def binding(source, destination, kind="queue"):
    return {"vhost": "shop", "source": source, "destination": destination, "destination_type": kind, "routing_key": "#"}


def plan(
    *queues,
    here=None,
    selected=(),
    begun=None,
    members=None,
    version="4.2.5",
    seen=None,
    old="3.10.8",
    types=(),
    **sections,
):
    definitions = EMPTY | {"vhosts": [{"name": "shop"}], "users": [ADA], "permissions": [permission("ada")]} | sections
    activity = Activity({(row["vhost"], row["name"]): row for row in queues}, **(seen or {}))
    cluster = ConversionFacts(members or [MemberFacts("rabbit@a", version, 2**30)], ())
    target = TargetFacts(cluster, EMPTY | dict(here or {}), ["topic", "fanout", *types], ["rabbitmq_management"])
    source = SourceFacts(old, definitions, activity, ["rabbitmq_management", "rabbitmq_mqtt"])
    return decide("old:15672", source, target, selected, begun)


def types(planned):
    return {row["name"]: row["arguments"]["x-queue-type"] for row in planned.additions["queues"]}


def policy_of(planned, name, kind):
    fitting = [
        row
        for row in planned.additions["policies"]
        if re.search(row["pattern"], name) and row["apply-to"] in ("all", "queues", f"{kind}_queues")
    ]
    return max(fitting, key=lambda row: row["priority"], default={}).get("definition")


def named(planned, kind):
    return {queue.name for queue in planned.queues if any(caveat.kind == kind for caveat in queue.caveats)}


def limits(**values):
    value = {key.replace("_", "-"): number for key, number in values.items()}
    return [{"vhost": "shop", "component": "vhost-limits", "name": "limits", "value": value}]
