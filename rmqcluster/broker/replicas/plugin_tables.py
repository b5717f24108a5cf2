"""Asks every member what its plugins keep outside the queues: the expression, and the parser of its answer.

- RabbitMQ migrates the tables that a module lists in its attribute `rabbit_mnesia_tables_to_khepri_db`, also those of
  plugins that are not enabled. Its own other tables are indexes, which Khepri builds anew.
- Mnesia does not record who made a table, so a plugin that uses it is recognised by the functions that it calls.
- Before 3.13 there is no such attribute, and RabbitMQ has tables that it does not define with the others. There a table
  counts only if it is on disk, and such a plugin runs.
- Reading modules is slow, so a broker keeps the result until its plugins or tables change.
- With Khepri, a plugin starts a Mnesia of its own on each member, and the others know nothing of its tables.
- A new vhost gets its store of retained messages on a member when an MQTT client connects there. It is listed without
  one too, since a member that does not answer may have it.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import asking, function
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable

SECONDS = 8  # for each member
NAME_CHARACTERS = 120

ON_NODE = function("khepri/plugin_tables")
# A fun that takes members, and returns the answers of those that gave one.
DEFINITION = asking(ON_NODE, SECONDS)


def parse(answers: Mapping[str, Any], members: frozenset[str]) -> PluginData:
    """Raises KeyError, TypeError or ValueError for answers of another shape."""
    unread = members - set(answers)
    tables = {
        (table.node, table.in_mnesia, table.name): table
        for node, answer in answers.items()
        for table in _tables(node, answer, unread)
    }
    plugins = (
        MnesiaPlugin(node, _name(row["name"]), row["starts_mnesia"], row["starts_mnesia"] and not answer["mnesia_runs"])
        for node, answer in sorted(answers.items())
        for row in answer["plugins"]
    )
    return PluginData(tuple(tables[key] for key in sorted(tables)), tuple(plugins), unread)


def _tables(node: str, answer: Mapping[str, Any], unread: frozenset[str]) -> Iterator[PluginTable]:
    """This member's, and what they tell about those of the members that did not answer."""
    for row in answer["tables"]:
        holders = frozenset(row["holders"])
        for holder in holders & (unread | {node}):
            copies = frozenset({holder}) if row["is_local"] else holders
            rows, is_blocked = (row["rows"], row["is_blocked"]) if holder == node else (None, False)
            table = PluginTable(holder, _name(row["name"]), rows, copies, holder in row["on_disk"], True, is_blocked)
            yield table
            if holder == node:
                yield from (_like(table, other) for other in unread - set(answer["mnesia_nodes"]))
    for vhost, rows in answer["retained"]:
        table = PluginTable(node, _name(vhost), rows, frozenset({node}), in_mnesia=False)
        yield table
        yield from (_like(table, other) for other in unread)


def _like(table: PluginTable, node: str) -> PluginTable:
    """Members run the same plugins, and some put their member's name into that of a table."""
    name = table.name.replace(table.node, node)
    return replace(table, node=node, name=name, rows=None, copies=frozenset({node}), is_blocked=False)


def _name(name: str) -> str:
    return printable(name, NAME_CHARACTERS)
