"""Which queues' messages a command is to save or restore, and what the running cluster says about its queues."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

from rmqcluster.backups.model.contents import QueueName
from rmqcluster.base.commands import with_names
from rmqcluster.base.reports import known_columns
from rmqcluster.base.suggestions import queue_suggestion
from rmqcluster.base.text import listed, printable
from rmqcluster.destinations.disk_reserve import DiskSpace
from rmqcluster.errors import WrongArgument


@dataclass(frozen=True, slots=True)
class QueueChoice:
    """The values of `--queue` and `--vhost`. Without either, all queues are chosen."""

    names: tuple[str, ...] = ()
    vhost: str | None = None
    # The other options of the command, as shell words, which advice to restore from another backup has to repeat.
    other_options: tuple[str, ...] = field(default=(), compare=False)

    @property
    def is_everything(self) -> bool:
        return not self.names and self.vhost is None

    @property
    def as_typed(self) -> str:
        """The options that choose these queues again, and the other options."""
        vhost = [] if self.vhost is None else [with_names("", vhost=self.vhost)]
        words = [*vhost, *(with_names("", queue=name) for name in self.names), *self.other_options]
        return " ".join(map(str.strip, words))

    def among(self, queues: Collection[QueueName], place: str) -> set[QueueName]:
        """Return the chosen ones of these queues, which are in `place`.

        Raises WrongArgument if a name fits no queue or several, or if the virtual host has none.
        """
        candidates = {queue for queue in queues if self.vhost in (None, queue[0])}
        where = place if self.vhost is None else f"virtual host {printable(self.vhost)} of {place}"
        for name in self.names:
            vhosts = tuple(sorted(printable(vhost) for vhost, candidate in candidates if candidate == name))
            if not vhosts:
                suggestion = queue_suggestion(name, self.vhost, queues)
                raise WrongArgument(f"there is no queue {printable(name)} in {where}{suggestion}")
            if len(vhosts) > 1:
                raise WrongArgument(f"{printable(name)} is in {listed(vhosts)}; add --vhost")
        if self.vhost is not None and not candidates:
            raise WrongArgument(f"there is no queue in {where}{queue_suggestion(None, self.vhost, queues)}")
        return {queue for queue in candidates if not self.names or queue[1] in self.names}


class LiveQueue(NamedTuple):
    """A queue of the running cluster. Its counts include what consumers hold, and are None if it has not answered."""

    type: str
    leader: str
    messages: int | None
    size_bytes: int | None


class Position(NamedTuple):
    """How far an unfinished restore has come with one queue."""

    messages: int  # how many of the saved ones it has written
    shifts: Sequence[int] | None  # the least and the most that a stream's offsets have grown; None if none were saved
    is_drained: bool  # Consumers or a delay explain why restored messages have left the queue.


def parse_positions(answer: Mapping[str, Any]) -> dict[str, dict[QueueName, Position]]:
    """Return the queues' positions in a broker's answer, by the id of each unfinished restore."""
    return {
        restore: {(vhost, name): Position(*facts) for vhost, name, *facts in rows}
        for restore, rows in answer["positions"].items()
    }


@dataclass(frozen=True, slots=True)
class BacklogSurvey:
    """The queues and disks of the running cluster."""

    queues: Mapping[QueueName, LiveQueue]
    disks: list[DiskSpace]
    positions: Mapping[str, Mapping[QueueName, Position]]  # by the id of each unfinished restore

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> Self:
        """Parse the answer to the request "survey"."""
        queues = {(vhost, name): known_columns(LiveQueue, facts) for vhost, name, *facts in answer["queues"]}
        return cls(queues, [known_columns(DiskSpace, disk) for disk in answer["disks"]], parse_positions(answer))
