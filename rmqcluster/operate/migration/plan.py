"""The plan of a migration: as a record, as JSON and as text. It shows no password hash and no link's URI. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from rmqcluster.broker.definitions import reading, rows
from rmqcluster.broker.definitions.conversion import TYPE, Concern, Row, grouped, section
from rmqcluster.operate.migration.binding_types import KEY, has_lossy_value
from rmqcluster.operate.transfer.binding import TABLE
from rmqcluster.operate.transfer.forwarding import ForwardedQueue

Sections = Mapping[str, Sequence[Row]]  # of a definitions file
EDITABLE = ("users", "permissions", "topic_permissions", "policies", "parameters")  # an import changes such a row
_NAMED = ("users", "policies", "parameters")  # the other sections are only counted, or listed as queues


@dataclass(frozen=True, slots=True)
class MigratedQueue:
    """Counts are None where the source gives none."""

    vhost: str
    name: str
    old_type: str
    arguments: Row  # here, with the type
    messages: int | None = None
    bytes: int | None = None
    route: ForwardedQueue | None = None  # None: its messages are not forwarded
    caveats: tuple[Concern, ...] = ()


@dataclass(frozen=True, slots=True)
class MigrationPlan:
    source: str
    version: str
    vhosts: tuple[str, ...]
    definitions: Sections  # all that the source has, translated
    additions: Sections  # those of them that are not here yet, or have changed at the source since their copy
    queues: tuple[MigratedQueue, ...] = ()
    translated: tuple[Concern, ...] = ()
    stays_classic: tuple[Concern, ...] = ()
    left_out: tuple[Concern, ...] = ()
    caveats: tuple[Concern, ...] = ()
    refusals: tuple[Concern, ...] = ()  # with any, nothing may be carried out
    free_bytes: int | None = None  # above the disk alarm, on the member that has least

    @property
    def routes(self) -> dict[str, dict[str, ForwardedQueue]]:
        routes: dict[str, dict[str, ForwardedQueue]] = {vhost: {} for vhost in self.vhosts}
        for queue in self.queues:
            if queue.route is not None:
                routes[queue.vhost][queue.name] = queue.route
        return routes

    @property
    def copied(self) -> dict[str, str]:
        return {rows.key(name, row): digest_of(name, row) for name in EDITABLE for row in self.definitions[name]}

    @property
    def digest(self) -> str:
        """Equal for two plans that do the same, whatever the backlogs."""
        return rows.digest([self.additions, {vhost: sorted(routes) for vhost, routes in self.routes.items()}])

    def as_json(self) -> dict[str, Any]:
        names = {name: [rows.label(name, row) for row in listed] for name, listed in self.additions.items()}
        return {key: value for key, value in asdict(self).items() if key != "definitions"} | {"additions": names}

    def as_file(self) -> dict[str, list[Row]]:
        """Without the queues that a definitions file may not have, such as transient ones, and their bindings.

        Nor can it say that a binding's argument is void or binary.
        """
        unfit = {(row["vhost"], row["name"]) for row in self.definitions["queues"] if not _fits_a_file(row)}
        kept = {
            **self.definitions,
            "queues": [row for row in self.definitions["queues"] if (row["vhost"], row["name"]) not in unfit],
            "bindings": [
                {key: value for key, value in row.items() if key not in (KEY, TABLE)}
                for row in self.definitions["bindings"]
                if row["destination_type"] != "queue" or (row["vhost"], row["destination"]) not in unfit
                if not (TABLE in row and has_lossy_value(row["arguments"]))
            ],
        }
        return {name: list(listed) for name, listed in kept.items() if listed}

    def lines(self) -> list[str]:
        new = {(row["vhost"], row["name"]) for row in self.additions["queues"]}
        queues = [_queue_line(queue) for queue in self.queues if (queue.vhost, queue.name) in new]
        queues += [f"{len(self.queues) - len(new):,} that are here already"] * (len(self.queues) > len(new))
        return [
            *section("From", [f"{self.source}, RabbitMQ {self.version}"]),
            *section("Copy", self._copied()),
            *section("Queues", queues),
            *section("What changes", grouped(caveat for queue in self.queues for caveat in queue.caveats)),
            *section("Translate", map(str, self.translated)),
            *section("Stay classic", map(str, self.stays_classic)),
            *section("Not copied", _concern_lines(self.left_out)),
            *section("Note", _concern_lines(self.caveats)),
            self._backlog(),
            *section("Refused", map(str, self.refusals)),
        ]

    def _copied(self) -> Iterator[str]:
        for name, listed in self.additions.items():
            labels = ", ".join(rows.label(name, row) for row in listed) if name in ("vhosts", *_NAMED) else ""
            if listed:
                yield f"{name.replace('_', ' ')}: {labels or f'{len(listed):,}'}"

    def _backlog(self) -> str:
        forwarded = [queue for queue in self.queues if queue.route is not None]
        messages, size = (sum(getattr(queue, key) or 0 for queue in forwarded) for key in ("messages", "bytes"))
        least = "at least " * any(None in (queue.messages, queue.bytes) for queue in forwarded)
        free = "unknown" if self.free_bytes is None else f"{max(self.free_bytes, 0) / 2**20:,.0f} MiB"
        backlog = f"{least}{messages:,} messages, {size / 2**20:,.1f} MiB"
        return f"Backlog at the source: {backlog}. Free disk on each member: {free}."


def digest_of(name: str, row: Row) -> str:
    return rows.digest(rows.essence(name, row))


def _fits_a_file(queue: Row) -> bool:
    try:
        reading.check({"vhosts": [{"name": queue["vhost"]}], "queues": [dict(queue)]}, queue["vhost"])
    except ValueError:
        return False
    return True


def _concern_lines(concerns: Sequence[Concern]) -> Iterator[str]:
    yield from (str(concern) for concern in concerns if not concern.queue)
    yield from grouped(concern for concern in concerns if concern.queue)


def _queue_line(queue: MigratedQueue) -> str:
    kind = queue.arguments[TYPE]
    change = kind if kind == queue.old_type else f"{queue.old_type} -> {kind}"
    backlog = (
        "an unknown backlog" if queue.messages is None else f"{queue.messages:,} message{'s' * (queue.messages != 1)}"
    )
    return f"{queue.vhost} {queue.name}: {change} ({backlog if queue.route else 'its messages are not moved'})"
