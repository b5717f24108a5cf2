"""Finds and removes leftovers: what rmqcluster once provisioned, but is no longer configured.

They have to be told apart from what operators created themselves. So the cluster's record of its provisioning lists the
accounts, permissions and queues that were made, each as a `Thing`. An account also has the tag `rmqcluster`, so that
one which an operator later creates under the same name is left alone. Leftovers of other kinds, such as policies and
exchanges, are found by `comparison.py`.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules

TAG = "rmqcluster"
REMOVE_SECONDS = 60.0
# The kind ("account", "permission" or "queue"), the virtual host ("" for an account), and the account's or
# queue's name.
Thing = tuple[str, str, str]

_LEFTOVERS = Modules("rmqcluster_leftovers")


def configured(document: Mapping[str, Any]) -> frozenset[Thing]:
    """Return the things that an import of these definitions creates."""
    return frozenset(
        [("account", "", str(row["name"])) for row in document["users"]]
        + [("permission", str(row["vhost"]), str(row["user"])) for row in document["permissions"]]
        + [("queue", str(row["vhost"]), str(row["name"])) for row in document.get("queues", ())]
    )


def removal(things: Sequence[Thing]) -> str:
    """Return the expression that deletes these things, and yields those that stay."""
    return _LEFTOVERS.call("remove_items", as_json(list(things)))


def read(rows: Any) -> frozenset[Thing]:
    """Parse things from the broker's JSON. Raises ValueError or TypeError if it has another shape."""
    return frozenset((str(kind), str(vhost), str(name)) for kind, vhost, name in rows)


def beyond(there: frozenset[Thing], wanted: frozenset[Thing]) -> list[Thing]:
    """Return the things that exist (`there`) but are not wanted.

    The permissions of an unwanted account are not listed, because they are removed with it.
    """
    unwanted = there - wanted
    return sorted(thing for thing in unwanted if thing[0] != "permission" or ("account", "", thing[2]) not in unwanted)


def in_words(thing: Thing) -> str:
    """Name a thing for a message."""
    kind, vhost, name = thing
    return {"account": f"account {name}", "permission": f"permissions of {name} in {vhost}"}.get(
        kind, f"queue {vhost} {name}"
    )
