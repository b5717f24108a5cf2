"""Submits tasks and looks at them, for applications and the command line."""

import getpass
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Self
from uuid import UUID

from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError, WrongArgument
from rmqcluster.tasks import catalog, origin
from rmqcluster.tasks.database import Connection, audit, configured_database, connect, translated
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State
from rmqcluster.tasks.schema import ACCEPT
from rmqcluster.tasks.store import FINISHED, WAKE
from rmqcluster.tasks.submit import insert
from rmqcluster.worker.queues import TIERS

SHOWN_MAX = 1000  # bytes of an input or output
_DEFINITION = f"select * from {catalog.DEFINITIONS} where name = %s"  # noqa: S608
_EXPLAIN = """
    select d.enabled,
        (select until < now() from scheduler) as leader_silent,
        (select coalesce(sum(slots), 0) from worker where seen_at > now() - interval '10 seconds'
            and tier = any(%(tiers)s)) as slots,
        (select count(*) from task where definition = d.name and state in ('dispatched', 'running')) as active,
        (select count(*) from task where state = 'waiting' and ready_at < t.ready_at) as before
    from task t join definition d on d.name = t.definition where t.id = %(id)s"""


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """What became of a task. `output` is what it wrote, when it succeeded."""

    task: str
    state: State
    output: bytes
    error: str


class StillRunning(RmqclusterError, TimeoutError):
    """A task had not ended in time; it goes on."""

    exit_code = ExitCode.TRY_AGAIN


class Tasks:
    """One connection to PostgreSQL. For one thread at a time.

    Every method raises DatabaseUnavailable when PostgreSQL does not answer; nothing was submitted then, or it is found
    again under its key.
    """

    def __init__(self, database: str | None = None, by: str | None = None) -> None:
        """`by`: who is named in the history; the user and the host where it is not given."""
        self._where = database if database is not None else configured_database()
        self._by = by or f"{getpass.getuser()}@{socket.gethostname()}"
        self._opened = connect(self._where, "rmqcluster tasks")
        self._listening: Connection | None = None

    @property
    def _connection(self) -> Connection:
        self._reconnect()
        return self._opened

    def _reconnect(self) -> None:
        """When PostgreSQL has ended one connection, the other is stale too, and would fail once the server is back."""
        if self._opened.closed or (self._listening is not None and self._listening.closed):
            self.close()
            self._opened, self._listening = connect(self._where, "rmqcluster tasks"), None

    def submit(
        self,
        name: str,
        payload: bytes | str = b"",
        *,
        key: str | None = None,
        priority: str | None = None,
        not_before: datetime | None = None,
        deadline: datetime | None = None,
    ) -> str:
        """The id of the task. The same key with the same payload is the same task.

        Raises WrongArgument for an unknown definition, and what `insert` raises.
        """
        definition = self.definition(name)
        data = payload.encode() if isinstance(payload, str) else payload
        times = {"not_before": not_before, "deadline": deadline}
        with translated():
            return insert(self._connection, definition, data, by=self._by, key=key, priority=priority, **times)

    def wait(self, task: str, timeout: float) -> TaskOutcome:
        """Until it has ended. Raises StillRunning, a TimeoutError."""
        with translated():
            self._reconnect()
            if self._listening is None:
                self._listening = connect(self._where, "rmqcluster waits")
                self._listening.execute(f"listen {FINISHED}")
            found = self.outcome(task)
            if not found.state.is_final:
                for notice in self._listening.notifies(timeout=timeout):
                    if notice.payload == found.task:
                        break
                found = self.outcome(task)
        if not found.state.is_final:
            raise StillRunning(f"task {found.task} has not ended after {timeout:g} s: {self.explain(found.task)}")
        return found

    def outcome(self, task: str) -> TaskOutcome:
        row = self._row(task)
        return TaskOutcome(row.id.hex, State(row.state), row.result or b"", row.error or "")

    def cancel(self, task: str) -> None:
        """The leader ends it within a second. Raises OperationRefused for one that has ended."""
        row = self._row(task)
        with translated(), self._connection.transaction():
            query = "update task set cancel_by = %s where id = %s and finished_at is null"
            if not self._connection.execute(query, (self._by, row.id)).rowcount:
                raise OperationRefused(f"task {row.id.hex} is {row.state} already")
            audit(self._connection, self._by, "cancelled", row.id.hex)
            self._connection.execute(f"notify {WAKE}")

    def retry(self, task: str) -> str:
        """A new task like one that has failed: what has ended stays as it is. Returns its id."""
        row = self._row(task)
        if not State(row.state).is_final or row.state == State.SUCCEEDED:
            raise OperationRefused(
                f"task {row.id.hex} is {row.state}: only one that did not succeed can be tried again"
            )
        return self.submit(row.definition, row.payload, priority=row.priority)

    # What there is

    def now(self) -> datetime:
        """By PostgreSQL's clock, the only one that decides when a task is due."""
        found: datetime = self.rows("select now()")[0]["now"]
        return found.astimezone(UTC)

    def definition(self, name: str) -> Definition:
        with translated():
            row = self._connection.execute(_DEFINITION, (name,)).fetchone()
        if row is None:
            names = self.rows("select name from definition order by name limit 20")
            known = ", ".join(one["name"] for one in names) or "none yet: rmqcluster task definitions apply FILE"
            raise WrongArgument(f"there is no task {name!r}; there are: {known}")
        return catalog.of_row(row)

    def rows(self, query: str, values: Sequence[Any] | dict[str, Any] = ()) -> list[dict[str, Any]]:
        """The result of a query: each row by column."""
        with translated():
            found = [row._asdict() for row in self._connection.execute(query, values)]
        return [{key: one.hex if isinstance(one, UUID) else one for key, one in row.items()} for row in found]

    def _row(self, task: str) -> Any:
        """By its id, or the beginning of it. Raises WrongArgument."""
        wanted = task.replace("-", "").lower()
        if not 4 <= len(wanted) <= 32 or any(one not in "0123456789abcdef" for one in wanted):
            raise WrongArgument(f"{task!r} is no task's id; see rmqcluster task list")
        low, high = (f"{wanted:{fill}<32}" for fill in "0f")
        with translated():
            found = self._connection.execute(
                "select * from task where id between %s and %s limit 2", (low, high)
            ).fetchall()
        if len(found) != 1:
            raise WrongArgument(f"{'several tasks begin' if found else 'no task begins'} with {task}")
        return found[0]

    def look(self, task: str) -> dict[str, Any]:
        """A task by column, and its attempts and history."""
        row = self._row(task)._asdict()
        found = row | {
            "id": row["id"].hex,
            "payload": row["payload"][:SHOWN_MAX],
            "result": (row["result"] or b"")[:SHOWN_MAX],
        }
        attempts, history = (
            self.rows(f"select * from {table} where task = %s order by number", (row["id"],))  # noqa: S608
            for table in ("attempt", "history")
        )
        hidden = {"number", "token", "account", "task"}
        return {
            "task": {key: value for key, value in found.items() if key not in hidden},
            "attempts": attempts,
            "history": [{key: value for key, value in line.items() if key not in hidden} for line in history],
        }

    def explain(self, task: str) -> str:
        """What it waits for, or why it has ended."""
        row = self._row(task)
        state, last = State(row.state), self.look(task)["history"][-1]
        if state is not State.WAITING:
            return f"{state} since {last['at']:%H:%M:%S}: {last['reason']}"
        definition = self.definition(row.definition)  # the stored content may leave defaults out
        tiers, most = TIERS[TIERS.index(definition.tier) :], definition.most_at_once
        [found] = self.rows(_EXPLAIN, {"id": row.id, "tiers": list(tiers)})
        able = ", ".join(tiers)
        for is_so, words in (
            (found["leader_silent"], "no scheduler works: start one"),
            (not found["enabled"], f"its definition is disabled: rmqcluster task definitions enable {row.definition}"),
            (row.ready_at > self.now(), f"not before {row.ready_at:%Y-%m-%d %H:%M:%S}: {last['reason']}"),
            (not found["slots"], f"no worker of tier {able} was heard of within ten seconds"),
            (most and found["active"] >= most, f"{most} of its definition run already"),
        ):
            if is_so:
                return f"waits: {words}"
        return f"waits for its turn: {found['before']} tasks are due before it, {found['slots']} slots are there"

    # The operator's side

    def apply(self, definitions: Sequence[Definition]) -> None:
        """Add them, or change those that there are; others stay."""
        now = self.now()
        with translated(), self._connection.transaction():
            for one in definitions:
                row = self._connection.execute(_DEFINITION, (one.name,)).fetchone()
                before = row and catalog.of_row(row)
                if before != one:
                    catalog.write(self._connection, one, before, now)
                    audit(self._connection, self._by, "definition", one.name, row and row.content, one.content())

    def differences(self, definitions: Sequence[Definition]) -> list[str]:
        """What `apply` would change, line by line."""
        with translated():
            rows = self._connection.execute(f"select * from {catalog.DEFINITIONS}").fetchall()  # noqa: S608
        known = {row.name: catalog.of_row(row).content() for row in rows}
        lines = []
        for one in definitions:
            if one.name not in known:
                lines.append(f"{one.name}: new, runs {one.function or one.run}")
                continue
            for key, value in one.content().items():
                if (before := known[one.name].get(key)) != value:
                    lines.append(f"{one.name}: {key} {before!r} -> {value!r}")
        return lines

    def enable(self, name: str, enabled: bool) -> None:
        """Tasks of a definition that is not enabled wait."""
        self.definition(name)
        with translated(), self._connection.transaction():
            self._connection.execute("update definition set enabled = %s where name = %s", (enabled, name))
            audit(self._connection, self._by, "enabled" if enabled else "disabled", name)

    def requeue(self, number: int | None) -> int:
        """Send dead letters again, one or all; returns how many."""
        with translated(), self._connection.transaction():
            query = "update dead_letter set requeued = true where %s::bigint is null or number = %s"
            count = self._connection.execute(query, (number, number)).rowcount
            audit(self._connection, self._by, "requeued", f"{count} dead letters")
        return count

    def loss(self) -> str:
        """A warning if PostgreSQL has started empty in place of this cluster's task database; else ""."""
        at = origin.lost_at(self._connection)
        return at and origin.loss_in_words(at)

    def accept_empty(self) -> None:
        """Go on with this database, though the cluster had another."""
        with translated(), self._connection.transaction():
            self._connection.execute(ACCEPT)
            audit(self._connection, self._by, "accepted", "this database in place of the earlier one")

    def close(self) -> None:
        self._opened.close()
        if self._listening is not None:
            self._listening.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
