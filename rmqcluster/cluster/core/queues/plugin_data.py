"""The data that plugins keep outside the queues, and the checks that keep an operation from losing it. Pure.

RabbitMQ's move from Mnesia to Khepri deletes every Mnesia table that it does not migrate. Such a table also often has
only one copy, on the member that wrote it, and is lost with that member. MQTT's retained messages have only one copy
too, and are treated as one more table for each virtual host.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.amounts import and_more, plural
from rmqcluster.base.commands import Advice, orderly_restart
from rmqcluster.cluster.core.remarks import QueueNote

NAMED_MAX = 4  # how many tables a message names
ANNOUNCED_MAX = 28  # how many tables are announced: four on each of seven members
MANUAL = "docs/versions.md#plugins-that-keep-data"
# The advice for emptying a plugin's table. It has nothing to do with draining a member.
DRAIN = "stop the publishers that use the plugin, and wait until it has delivered what it holds"


@dataclass(frozen=True, slots=True)
class PluginTable:
    """One member's copy of a Mnesia table that RabbitMQ does not migrate, or its retained messages of one vhost."""

    node: str
    name: str  # the table's name, or the vhost's
    rows: int | None  # None if unknown
    copies: frozenset[str]  # the members that hold the same rows
    on_disk: bool = True
    in_mnesia: bool = True  # False for retained messages
    is_blocked: bool = False  # its writers wait for the move to Khepri

    @property
    def label(self) -> str:
        """A description such as "50 rows in the Mnesia table reminders"."""
        count = "any" if self.rows is None else self.rows
        if self.in_mnesia:
            return f"{count} {plural(count, 'row')} in the Mnesia table {self.name}"
        return f"{count} retained MQTT {plural(count, 'message')} of {self.name}"


@dataclass(frozen=True, slots=True)
class MnesiaPlugin:
    """A plugin that calls Mnesia on one member, and names no table for RabbitMQ to migrate."""

    node: str
    name: str
    starts_mnesia: bool  # it starts Mnesia itself, as it has to once the metadata is in Khepri
    is_stalled: bool = False  # it starts Mnesia only during its own start, and Mnesia has been stopped since


@dataclass(frozen=True, slots=True)
class PluginData:
    """The tables and plugins of all members.

    `unread` are the members that could not be asked. Their tables are known or inferred from the other members, and
    have an unknown number of rows.
    """

    tables: tuple[PluginTable, ...] = ()
    plugins: tuple[MnesiaPlugin, ...] = ()
    unread: frozenset[str] = frozenset()

    @property
    def unmigrated(self) -> tuple[PluginTable, ...]:
        """The tables that the move to Khepri would delete, and that have rows or may have some."""
        return tuple(table for table in self.tables if table.in_mnesia and table.rows != 0)

    @property
    def single_copies(self) -> tuple[PluginTable, ...]:
        """The tables on disk that have rows, and only one copy."""
        return tuple(table for table in self.tables if table.on_disk and table.rows and len(table.copies) == 1)

    def only_on(self, nodes: frozenset[str]) -> tuple[PluginTable, ...]:
        """Return the tables that have or may have rows, and whose copies are all on `nodes`.

        A table that is only in memory is left out, because it is not meant to outlast its members.
        """
        return tuple(table for table in self.tables if table.on_disk and table.rows != 0 and table.copies <= nodes)


def announced(data: PluginData) -> PluginData:
    """Return as much of the data as fits into an announcement, preferring tables that have rows."""
    tables = sorted(data.tables, key=lambda table: (table.rows == 0, not table.in_mnesia, table.name, table.node))
    return replace(data, tables=tuple(tables[:ANNOUNCED_MAX]), plugins=data.plugins[:ANNOUNCED_MAX])


def in_words(tables: Iterable[PluginTable]) -> str:
    """Describe the first few tables, each with its member, and say how many more there are."""
    labels = [f"{table.label} on {table.node}" for table in tables]
    return ", ".join(labels[:NAMED_MAX]) + and_more(len(labels) - NAMED_MAX)


def retained_loss(data: PluginData | None, gone: frozenset[str]) -> tuple[str, ...]:
    """Return the sentences that warn of losing the retained MQTT messages on the members in `gone`.

    There are none if MQTT is known to be off. A count is never presented as complete, because it was taken before the
    member was lost, and not every vhost's count is announced.
    """
    loss = "retained MQTT messages that were published through " + ", ".join(sorted(gone))
    stores = [table for table in data.tables if not table.in_mnesia] if data else []
    if not stores:
        is_off = data is not None and data.unread <= gone and len(data.tables) < ANNOUNCED_MAX
        return () if is_off else (f"If MQTT is in use, the {loss} are LOST.",)
    counted = in_words(store for store in stores if store.rows and store.node in gone)
    return (
        f"The {loss} are LOST, in every virtual host: publish them again.",
        f"Last counted: {counted}." if counted else "How many there are is not known.",
    )


def why_not_migrate(data: PluginData) -> str:
    """Return why the metadata may not move to Khepri now, or "" if it may."""
    if filled := [table for table in data.unmigrated if table.rows]:
        plugins = ", ".join(sorted({plugin.name for plugin in data.plugins})) or "a plugin that is no longer enabled"
        return f"the move to Khepri would delete data of {plugins} that RabbitMQ does not migrate: {in_words(filled)}"
    if unknown := sorted(data.unread | {table.node for table in data.unmigrated}):
        return f"the move to Khepri deletes the Mnesia tables of plugins, and those on {', '.join(unknown)} are unknown"
    return ""


def why_not_leave(data: PluginData, leaving: frozenset[str]) -> str:
    """Return why these members may not leave for good, or "" if no plugin's data would be lost with them."""
    if lost := [table for table in data.only_on(leaving) if table.rows]:
        remedies = {
            True: f"For a plugin's table, {DRAIN}, or let them publish through members that stay",
            False: "Publish retained messages again through a member that stays, and clear them on those that leave",
        }
        advice = ". ".join(remedies[in_mnesia] for in_mnesia in dict.fromkeys(table.in_mnesia for table in lost))
        return f"data with no copy on a member that stays would be lost: {in_words(lost)}. {advice}"
    if unknown := sorted(leaving & (data.unread | {table.node for table in data.only_on(leaving)})):
        return f"what plugins keep on {', '.join(unknown)} could not be read: try again when it answers"
    return ""


def notes(data: PluginData) -> Iterator[QueueNote]:
    """Yield notes about plugins that are blocked or stopped by the move to Khepri, which applications notice."""
    if blocked := sorted({table.node for table in data.tables if table.is_blocked}):
        yield QueueNote(f"writes to the Mnesia tables of plugins WAIT for the move to Khepri on {', '.join(blocked)}")
    if stalled := [plugin for plugin in data.plugins if plugin.is_stalled]:
        names = sorted({plugin.name for plugin in stalled})
        nodes = sorted({plugin.node for plugin in stalled})
        yield QueueNote(
            f"plugin NOT WORKING, as the move to Khepri has stopped Mnesia: {', '.join(names)}",
            Advice(
                f"when clients may be disconnected, and while all members serve, restart {', then '.join(nodes)}: ",
                orderly_restart(nodes[0]),
            ),
        )
