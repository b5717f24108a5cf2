"""What plugins keep outside the queues, and which steps would lose it. Pure.

The move to Khepri deletes every Mnesia table that RabbitMQ does not migrate. Such a table often has one copy, on the
member that wrote it, and so have MQTT's retained messages.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.commands import HOW_TO_RESTART
from rmqcluster.cluster.core.remarks import QueueNote

NAMED_MAX = 4
ANNOUNCED_MAX = 28  # tables: four on each of seven members
MANUAL = "docs/versions.md"
DRAIN = "stop the publishers that use the plugin, and wait until it has delivered what it holds"


@dataclass(frozen=True, slots=True)
class PluginTable:
    """One member's copy of a Mnesia table that RabbitMQ does not migrate, or its retained messages of one vhost."""

    node: str
    name: str  # of the table, or the vhost
    rows: int | None  # None unknown
    copies: frozenset[str]  # the members that hold the same rows
    on_disk: bool = True
    in_mnesia: bool = True
    is_blocked: bool = False  # its writers wait for the move to Khepri

    @property
    def label(self) -> str:
        """`50 rows in the Mnesia table reminders`."""
        count = "any" if self.rows is None else self.rows
        plural = "" if self.rows == 1 else "s"
        if self.in_mnesia:
            return f"{count} row{plural} in the Mnesia table {self.name}"
        return f"{count} retained MQTT message{plural} of {self.name}"


@dataclass(frozen=True, slots=True)
class MnesiaPlugin:
    """A plugin that calls Mnesia on one member, and names no table for RabbitMQ to migrate."""

    node: str
    name: str
    starts_mnesia: bool  # it has to, once the metadata is in Khepri
    is_stalled: bool = False  # it does that only as it starts, and Mnesia has been stopped since


@dataclass(frozen=True, slots=True)
class PluginData:
    """Of all members. A table of one that is `unread` is known or inferred from the others, and has unknown rows."""

    tables: tuple[PluginTable, ...] = ()
    plugins: tuple[MnesiaPlugin, ...] = ()
    unread: frozenset[str] = frozenset()

    @property
    def unmigrated(self) -> tuple[PluginTable, ...]:
        """Those that the move to Khepri would delete with rows, or with unknown content."""
        return tuple(table for table in self.tables if table.in_mnesia and table.rows != 0)

    @property
    def single_copies(self) -> tuple[PluginTable, ...]:
        return tuple(table for table in self.tables if table.on_disk and table.rows and len(table.copies) == 1)

    def only_on(self, nodes: frozenset[str]) -> tuple[PluginTable, ...]:
        """What is lost with these members. A table in memory alone is not meant to outlast them."""
        return tuple(table for table in self.tables if table.on_disk and table.rows != 0 and table.copies <= nodes)


def announced(data: PluginData) -> PluginData:
    """As much as fits into an announcement: first the tables with rows."""
    tables = sorted(data.tables, key=lambda table: (table.rows == 0, not table.in_mnesia, table.name, table.node))
    return replace(data, tables=tuple(tables[:ANNOUNCED_MAX]), plugins=data.plugins[:ANNOUNCED_MAX])


def in_words(tables: Iterable[PluginTable]) -> str:
    """The first few, each with its member."""
    labels = [f"{table.label} on {table.node}" for table in tables]
    return ", ".join(labels[:NAMED_MAX]) + (f" and {len(labels) - NAMED_MAX} more" if len(labels) > NAMED_MAX else "")


def retained_loss(data: PluginData | None, gone: frozenset[str]) -> tuple[str, ...]:
    """A plan's sentences about the retained messages on these disks; none if MQTT is known to be off.

    A count is never called complete: it is older than the member's end, and not every vhost's is announced.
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
    """Why the metadata may not move to Khepri now; "" if it may."""
    if filled := [table for table in data.unmigrated if table.rows]:
        plugins = ", ".join(sorted({plugin.name for plugin in data.plugins})) or "a plugin that is no longer enabled"
        return f"the move to Khepri would delete data of {plugins} that RabbitMQ does not migrate: {in_words(filled)}"
    if unknown := sorted(data.unread | {table.node for table in data.unmigrated}):
        return f"the move to Khepri deletes the Mnesia tables of plugins, and those on {', '.join(unknown)} are unknown"
    return ""


def why_not_leave(data: PluginData, leaving: frozenset[str]) -> str:
    """Why these members may not leave for good; "" if they may."""
    if lost := [table for table in data.only_on(leaving) if table.rows]:
        ways = {
            True: f"For a plugin's table, {DRAIN}, or let them publish through members that stay",
            False: "Publish retained messages again through a member that stays, and clear them on those that leave",
        }
        advice = ". ".join(ways[in_mnesia] for in_mnesia in dict.fromkeys(table.in_mnesia for table in lost))
        return f"data with no copy on a member that stays would be lost: {in_words(lost)}. {advice}"
    if unknown := sorted(leaving & (data.unread | {table.node for table in data.only_on(leaving)})):
        return f"what plugins keep on {', '.join(unknown)} could not be read: try again when it answers"
    return ""


def notes(data: PluginData) -> Iterator[QueueNote]:
    """Faults that applications notice."""
    if blocked := sorted({table.node for table in data.tables if table.is_blocked}):
        yield QueueNote(f"writes to the Mnesia tables of plugins WAIT for the move to Khepri on {', '.join(blocked)}")
    if stalled := [plugin for plugin in data.plugins if plugin.is_stalled]:
        names, nodes = sorted({plugin.name for plugin in stalled}), sorted({plugin.node for plugin in stalled})
        yield QueueNote(
            f"plugin NOT WORKING, as the move to Khepri has stopped Mnesia: {', '.join(names)}",
            f"when clients may be disconnected, and while all members serve, restart {', then '.join(nodes)}. "
            f"{HOW_TO_RESTART}",
        )
