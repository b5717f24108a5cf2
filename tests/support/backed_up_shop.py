"""A virtual host with a row of each kind that a backup holds. `api` is an administrator's, as `LivedIn.api`."""

import json
from urllib.parse import quote

from tests.support.lived_in import EVERYTHING

SHOP = "shöp/1"
THERE = quote(SHOP, "")
USER, PASSWORD = "linus", "of linus"
POLICY = {"pattern": "^orders", "definition": {"max-length": 7}, "apply-to": "queues"}
BY_HAND = {
    f"vhosts/{THERE}": {"description": "the shop", "tags": "eu", "default_queue_type": "quorum"},
    "users/linus": {"password": PASSWORD, "tags": "management"},
    "user-limits/linus/max-connections": {"value": 5},
    f"vhost-limits/{THERE}/max-queues": {"value": 50},
    f"permissions/{THERE}/linus": EVERYTHING,
    f"permissions/{THERE}/admin": EVERYTHING,
    f"topic-permissions/{THERE}/linus": {"exchange": "amq.topic", "write": "^a", "read": "^b"},
    f"policies/{THERE}/short": POLICY,
    "global-parameters/region": {"value": {"name": "eu"}},
    f"exchanges/{THERE}/inner": {"type": "topic", "durable": True, "internal": True},
    f"queues/{THERE}/orders": {"durable": True},
    f"queues/{THERE}/plain": {"durable": True, "arguments": {"x-queue-type": "classic"}},
    f"queues/{THERE}/grown": {"durable": True, "arguments": {"x-quorum-initial-group-size": 1}},
    f"queues/{THERE}/log": {"durable": True, "arguments": {"x-queue-type": "stream", "x-initial-cluster-size": 2}},
}


def furnish(api):
    for path, document in BY_HAND.items():
        api("PUT", path, document)
    api("POST", f"bindings/{THERE}/e/inner/q/orders", {"routing_key": "a.#"})
    api("POST", f"bindings/{THERE}/e/amq.topic/e/inner", {"routing_key": "#"})
    api("PUT", f"topic-permissions/{THERE}/linus", {"exchange": "inner", "write": "^a", "read": "^b"})
    api("POST", f"queues/quorum/{THERE}/grown/replicas/add", {"node": "rmq2@localhost"})


def of_the_shop(api):
    """Read by other routes than the export."""
    columns = {
        "queues": "name,type,arguments,members",
        "exchanges": "name,type,internal",
        "bindings": "source,destination,routing_key",
        "policies": "name,pattern,definition",
        "vhost-limits": "value",
    }
    listed = {what: api("GET", f"{what}/{THERE}?disable_stats=true&columns={names}") for what, names in columns.items()}
    listed["queues"] = [{**row, "members": len(row.get("members", ()))} for row in listed["queues"]]
    listed["others"] = [
        api("GET", "users/linus"),
        api("GET", "global-parameters/region"),
        api("GET", f"vhosts/{THERE}?columns=description,tags,default_queue_type"),
        *api("GET", f"vhosts/{THERE}/permissions"),
        *api("GET", f"vhosts/{THERE}/topic-permissions"),
    ]
    return {what: sorted(json.dumps(row, sort_keys=True) for row in rows) for what, rows in listed.items()}
