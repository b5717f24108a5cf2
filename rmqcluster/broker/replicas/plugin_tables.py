"""Reads what the members' plugins store outside the queues: Mnesia tables, and MQTT's retained messages.

Such data may have only one copy, or be lost in the move to Khepri. This module parses the answers of
`erlang/khepri/rmqcluster_plugin_tables.erl`. The two rely on the following:

- RabbitMQ migrates to Khepri the tables that a module lists in its attribute `rabbit_mnesia_tables_to_khepri_db`, even
  those of plugins that are not enabled. Its own other tables are indexes, which Khepri builds anew.
- Mnesia does not record who created a table, so a plugin that uses Mnesia is recognised by the functions that it calls.
- Before 3.13 there is no such attribute, and RabbitMQ has tables that it does not define with its others. There, a
  table counts only if it is on disk, and a plugin that uses Mnesia is running.
- Reading modules is slow, so a broker caches the result until its plugins or tables change.
- With Khepri, a plugin starts a separate Mnesia on each member, and the other members know nothing of its tables.
- A new vhost gets its store of retained messages on a member only when an MQTT client connects there. The vhost is
  listed even without a store, since a member that does not answer may have one.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable

NAME_CHARACTERS = 120


def parse(answers: Mapping[str, Any], members: frozenset[str]) -> PluginData:
    """Combine the members' answers, and infer the tables of those `members` that gave none.

    Raises KeyError, TypeError or ValueError for answers of another shape.
    """
    silent_members = members - set(answers)
    tables = {
        (table.node, table.in_mnesia, table.name): table
        for node, answer in answers.items()
        for table in _tables(node, answer, silent_members)
    }
    plugins = (
        MnesiaPlugin(node, _name(row["name"]), row["starts_mnesia"], row["starts_mnesia"] and not answer["mnesia_runs"])
        for node, answer in sorted(answers.items())
        for row in answer["plugins"]
    )
    return PluginData(tuple(tables[key] for key in sorted(tables)), tuple(plugins), silent_members)


def _tables(node: str, answer: Mapping[str, Any], silent_members: frozenset[str]) -> Iterator[PluginTable]:
    """Yield the tables in one member's answer, and those that they imply on the members that did not answer."""
    for row in answer["tables"]:
        holders = frozenset(row["holders"])
        for holder in holders & (silent_members | {node}):
            copies = frozenset({holder}) if row["is_local"] else holders
            rows = row["rows"] if holder == node else None
            is_blocked = row["is_blocked"] if holder == node else False
            table = PluginTable(holder, _name(row["name"]), rows, copies, holder in row["on_disk"], True, is_blocked)
            yield table
            if holder == node:
                yield from (_assumed_on(table, other) for other in silent_members - set(answer["mnesia_nodes"]))
    for vhost, rows in answer["retained"]:
        table = PluginTable(node, _name(vhost), rows, frozenset({node}), in_mnesia=False)
        yield table
        yield from (_assumed_on(table, other) for other in silent_members)


def _assumed_on(table: PluginTable, node: str) -> PluginTable:
    """Return the table that another member presumably has too, with an unknown number of rows.

    All members run the same plugins. Some plugins put their member's name into the name of a table.
    """
    name = table.name.replace(table.node, node)
    return replace(table, node=node, name=name, rows=None, copies=frozenset({node}), is_blocked=False)


def _name(name: str) -> str:
    return printable(name, NAME_CHARACTERS)
