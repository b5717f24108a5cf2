"""Narrows a backup to the definitions that bring back deleted queues, for a restore of only their messages. Pure."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any, cast

from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.contents import Inventory, QueueName, Row
from rmqcluster.broker.definitions.rows import SECTIONS

_LIMITING = ("operator_policy", "vhost-limits")  # the parameters that start nothing, unlike a shovel


class _Narrowed:
    """A backup with fewer definitions, and without its task database."""

    def __init__(self, backup: Backup, contents: Inventory) -> None:
        self._backup = backup
        self.contents = contents
        self.manifest = replace(backup.manifest, database=None)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backup, name)


def narrowed(backup: Backup, running: Inventory, missing: Collection[QueueName]) -> Backup:
    """Return the backup with only these queues, their bindings, and the exchanges that those lead from.

    A virtual host that is missing too comes with its permissions, policies and exchanges.
    """
    saved = backup.contents
    vhosts = {vhost for vhost, _ in missing} - {row["name"] for row in running.rows("vhosts")}

    def is_binding_wanted(row: Row) -> bool:
        if row.get("destination_type") == "queue":
            return (row.get("vhost"), row.get("destination")) in missing
        return row.get("vhost") in vhosts

    sources = {(row.get("vhost"), row.get("source")) for row in saved.rows("bindings") if is_binding_wanted(row)}

    def is_wanted(section: str, row: Row) -> bool:
        key = (row.get("vhost"), row.get("name"))
        match section:
            case "vhosts":
                return row.get("name") in vhosts
            case "queues":
                return key in missing
            case "bindings":
                return is_binding_wanted(row)
            case "exchanges":
                return key in sources or row.get("vhost") in vhosts
            case "parameters":
                return row.get("vhost") in vhosts and row.get("component") in _LIMITING
        return row.get("vhost") in vhosts

    rows = {section: [row for row in saved.rows(section) if is_wanted(section, row)] for section in SECTIONS}
    queues = {key: queue for key, queue in saved.queues.items() if key in missing}
    return cast(Backup, _Narrowed(backup, replace(saved, definitions={**saved.definitions, **rows}, queues=queues)))
