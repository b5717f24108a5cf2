"""The plan of a migration from another broker (the *source*), and its forms as JSON, text and a definitions file.

`planner.py` builds the plan. Its JSON and its text show no password hash, and no URI of a shovel or upstream. The
definitions file does have the accounts' password hashes.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from rmqcluster.base.amounts import mebibytes, quantity
from rmqcluster.broker.definitions import reading, rows
from rmqcluster.broker.definitions.conversion import TYPE, Concern, Row, grouped, section
from rmqcluster.operate.migration.binding_types import KEY, has_lossy_value
from rmqcluster.operate.transfer.binding import TABLE
from rmqcluster.operate.transfer.forwarding import ForwardedQueue

Sections = Mapping[str, Sequence[Row]]  # the rows of a definitions file, by section
# The sections in which an import can change an existing row.
EDITABLE = ("users", "permissions", "topic_permissions", "policies", "parameters")
_NAMED = ("users", "policies", "parameters")  # The text names these rows. Others are only counted, or listed as queues.


@dataclass(frozen=True, slots=True)
class MigratedQueue:
    """A queue of the source, and what it becomes here. A count is None if the source does not report it."""

    vhost: str
    name: str
    old_type: str
    arguments: Row  # in this cluster, including the type
    messages: int | None = None
    bytes: int | None = None
    route: ForwardedQueue | None = None  # how its messages are forwarded; None if they are not
    caveats: tuple[Concern, ...] = ()


@dataclass(frozen=True, slots=True)
class MigrationPlan:
    """What a migration will copy and forward, and what the operator should know about that."""

    source: str  # its host and port
    version: str  # of the source's RabbitMQ
    vhosts: tuple[str, ...]
    definitions: Sections  # all that is migrated, translated for this cluster
    # The rows to import: those that are not here yet, or have changed at the source since they were copied.
    additions: Sections
    queues: tuple[MigratedQueue, ...] = ()
    translated: tuple[Concern, ...] = ()  # how policies are changed on the way
    stays_classic: tuple[Concern, ...] = ()
    left_out: tuple[Concern, ...] = ()  # what is not copied
    caveats: tuple[Concern, ...] = ()
    refusals: tuple[Concern, ...] = ()  # if there are any, the plan must not be carried out
    free_bytes: int | None = None  # disk space above the alarm's limit, on the member that has least

    @property
    def routes(self) -> dict[str, dict[str, ForwardedQueue]]:
        """The queues whose messages are forwarded, by vhost and name."""
        routes: dict[str, dict[str, ForwardedQueue]] = {vhost: {} for vhost in self.vhosts}
        for queue in self.queues:
            if queue.route is not None:
                routes[queue.vhost][queue.name] = queue.route
        return routes

    @property
    def copied(self) -> dict[str, str]:
        """The digest of each editable row by its key, which the journal keeps in order to notice later changes."""
        return {
            rows.key(section_name, row): digest_of(section_name, row)
            for section_name in EDITABLE
            for row in self.definitions[section_name]
        }

    @property
    def digest(self) -> str:
        """A digest that is equal for two plans that do the same, even if the backlogs differ."""
        return rows.digest([self.additions, {vhost: sorted(routes) for vhost, routes in self.routes.items()}])

    def as_json(self) -> dict[str, Any]:
        names = {name: [rows.label(name, row) for row in section_rows] for name, section_rows in self.additions.items()}
        return {key: value for key, value in asdict(self).items() if key != "definitions"} | {"additions": names}

    def as_file(self) -> dict[str, list[Row]]:
        """Return the definitions in the form of a definitions file.

        This leaves out the queues that such a file may not have, such as transient ones, and their bindings. It also
        leaves out bindings with a void or binary argument, which a file cannot express.
        """
        unfit_queues = {(row["vhost"], row["name"]) for row in self.definitions["queues"] if not _fits_a_file(row)}
        sections = {
            **self.definitions,
            "queues": [row for row in self.definitions["queues"] if (row["vhost"], row["name"]) not in unfit_queues],
            "bindings": [
                {key: value for key, value in row.items() if key not in (KEY, TABLE)}
                for row in self.definitions["bindings"]
                if row["destination_type"] != "queue" or (row["vhost"], row["destination"]) not in unfit_queues
                if not (TABLE in row and has_lossy_value(row["arguments"]))
            ],
        }
        return {name: list(section_rows) for name, section_rows in sections.items() if section_rows}

    def lines(self) -> list[str]:
        """Return the plan as lines of text for the terminal."""
        new_queues = {(row["vhost"], row["name"]) for row in self.additions["queues"]}
        queue_lines = [_queue_line(queue) for queue in self.queues if (queue.vhost, queue.name) in new_queues]
        queue_lines += [f"{len(self.queues) - len(new_queues):,} that are here already"] * (
            len(self.queues) > len(new_queues)
        )
        return [
            *section("From", [f"{self.source}, RabbitMQ {self.version}"]),
            *section("Copy", self._copied()),
            *section("Queues", queue_lines),
            *section("What changes", grouped(caveat for queue in self.queues for caveat in queue.caveats)),
            *section("Translate", map(str, self.translated)),
            *section("Stay classic", map(str, self.stays_classic)),
            *section("Not copied", _concern_lines(self.left_out)),
            *section("Note", _concern_lines(self.caveats)),
            self._backlog(),
            *section("Refused", map(str, self.refusals)),
        ]

    def _copied(self) -> Iterator[str]:
        """Yield a line for each section that has rows to import, with their names or their number."""
        for name, section_rows in self.additions.items():
            labels = ", ".join(rows.label(name, row) for row in section_rows) if name in ("vhosts", *_NAMED) else ""
            if section_rows:
                yield f"{name.replace('_', ' ')}: {labels or f'{len(section_rows):,}'}"

    def _backlog(self) -> str:
        """Return the line that compares the backlog to be forwarded with the free disk space."""
        forwarded = [queue for queue in self.queues if queue.route is not None]
        messages, size = (sum(getattr(queue, key) or 0 for queue in forwarded) for key in ("messages", "bytes"))
        qualifier = "at least " * any(None in (queue.messages, queue.bytes) for queue in forwarded)
        free = "unknown" if self.free_bytes is None else mebibytes(max(self.free_bytes, 0))
        backlog = f"{qualifier}{messages:,} messages, {mebibytes(size, 1)}"
        return f"Backlog at the source: {backlog}. Free disk on each member: {free}."


def digest_of(name: str, row: Row) -> str:
    """Return a digest of the significant fields of a row in the section `name`."""
    return rows.digest(rows.essence(name, row))


def _fits_a_file(queue: Row) -> bool:
    """Tell whether a definitions file may contain this queue."""
    try:
        reading.check({"vhosts": [{"name": queue["vhost"]}], "queues": [dict(queue)]}, queue["vhost"])
    except ValueError:
        return False
    return True


def _concern_lines(concerns: Sequence[Concern]) -> Iterator[str]:
    """Yield the concerns as lines: the general ones first, and then those about queues, grouped by their text."""
    yield from (str(concern) for concern in concerns if not concern.queue)
    yield from grouped(concern for concern in concerns if concern.queue)


def _queue_line(queue: MigratedQueue) -> str:
    kind = queue.arguments[TYPE]
    change = kind if kind == queue.old_type else f"{queue.old_type} -> {kind}"
    backlog = "an unknown backlog" if queue.messages is None else quantity(queue.messages, "message")
    return f"{queue.vhost} {queue.name}: {change} ({backlog if queue.route else 'its messages are not moved'})"
