"""Predicts whose connections RabbitMQ itself closes when permissions are imported or removed. Pure.

From 4.3.9 and 4.4.2 on, it closes an account's connections in one virtual host, on all members, when:

- the account's permissions there are changed, even if they become wider, or are removed;
- one of its topic permissions there is added or changed.

It makes no difference whether an import, the management API or `rabbitmqctl` does that. An equal row closes nothing,
and nor do an account's first permissions in a virtual host, the removal of a topic permission, or a new password, tag
or limit. The connections that rmqcluster closes are the subject of `broker/admin/revocation.py`.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.rows import Row, essence, key
from rmqcluster.cluster.core.versions import is_older, series

_PERMISSIONS = "permissions"
_SECTIONS = (_PERMISSIONS, "topic_permissions")

Sections = Mapping[str, Iterable[Row]]


class Disconnection(NamedTuple):
    """An account that loses its connections in one virtual host."""

    account: str
    vhost: str

    def __str__(self) -> str:
        return printable(
            f"the permissions of account {self.account} in {self.vhost} change, "
            "so RabbitMQ closes its connections there",
            1000,
        )


def closes_connections(version: str | None) -> bool:
    """Tell whether a change of permissions closes connections on this RabbitMQ. On an unknown version, it may."""
    return not is_older(version or "", "4.3.9" if series(version) == (4, 3) else "4.4.2")


def disconnections(
    version: str | None, present: Sections, imported: Sections, removed: Sections | None = None
) -> list[Disconnection]:
    """Return who is disconnected if rows are `imported` into, and `removed` from, a broker that has the `present` ones.

    An account that has no permissions in a virtual host yet is left out, because it cannot be connected to it.
    """
    if not closes_connections(version):
        return []
    essences = {key(section, row): essence(section, row) for section in _SECTIONS for row in present.get(section, ())}
    changed = [
        row
        for section in _SECTIONS
        for row in imported.get(section, ())
        if essences.get(key(section, row)) != essence(section, row)
    ]
    changed += (removed or {}).get(_PERMISSIONS, ())
    return sorted({Disconnection(row["user"], row["vhost"]) for row in changed if key(_PERMISSIONS, row) in essences})
