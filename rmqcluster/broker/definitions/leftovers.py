"""What rmqcluster once provisioned and is no longer configured: distinguished from what operators created, and removed.

The cluster's own record of the provisioning lists the accounts, permissions and queues that came from it. An account
has the tag `rmqcluster` as well, so that one which an operator created later under the same name is left alone.
"""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang import function

TAG = "rmqcluster"
REMOVE_SECONDS = 60.0
Thing = tuple[str, str, str]  # account, permission or queue; its virtual host; the name of the account or queue

EXPRESSION = function("definitions/provisioned")
REMOVE = function("definitions/remove_leftovers")


def configured(document: Mapping[str, Any]) -> frozenset[Thing]:
    """What an import of these definitions creates."""
    return frozenset(
        [("account", "", str(row["name"])) for row in document["users"]]
        + [("permission", str(row["vhost"]), str(row["user"])) for row in document["permissions"]]
        + [("queue", str(row["vhost"]), str(row["name"])) for row in document.get("queues", ())]
    )


def read(rows: Any) -> frozenset[Thing]:
    """Things from the broker's JSON. Raises ValueError or TypeError for another shape."""
    return frozenset((str(kind), str(vhost), str(name)) for kind, vhost, name in rows)


def beyond(there: frozenset[Thing], wanted: frozenset[Thing]) -> list[Thing]:
    """What exists and is not wanted; an account's permissions go with it and are not listed."""
    left = there - wanted
    return sorted(one for one in left if one[0] != "permission" or ("account", "", one[2]) not in left)


def in_words(thing: Thing) -> str:
    kind, vhost, name = thing
    return {"account": f"account {name}", "permission": f"permissions of {name} in {vhost}"}.get(
        kind, f"queue {vhost} {name}"
    )
