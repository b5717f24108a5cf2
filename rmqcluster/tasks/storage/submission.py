"""The options of a submission, and their checks."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.protocol.queues import PRIORITIES

ANY_FUNCTION = ""
KEY_BYTES_MAX = 1000
OFFSET_MAX = timedelta(days=365_000)
# Python cannot read an earlier or a later time back in every zone.
EARLIEST, LATEST = datetime(1, 1, 4, tzinfo=UTC), datetime(9999, 12, 29, tzinfo=UTC)
When = datetime | timedelta


@dataclass(frozen=True, slots=True)
class Submission:
    """What the tasks of one statement share. Raises ConfigurationError for what no task can be."""

    name: str
    by: str
    key: str | None = None
    priority: str | None = None
    not_before: When | None = None
    deadline: When | None = None
    function: str | None = None  # that the definition must have, if any
    module: str = ""  # of that function
    unique_key: str | None = None
    may_have_moved: bool = False  # the function has a fixed name
    positional: int = 0  # arguments that were given by position

    def __post_init__(self) -> None:
        if not self.name.isprintable():
            raise WrongArgument(f"there is no task {self.name[:100]!r}; a name has letters, digits, _ and -")
        for key in (self.key, self.unique_key):
            if key is not None and not _is_key(key):
                raise ConfigurationError(f"a key has up to {KEY_BYTES_MAX} bytes of printable text, and is not empty")
        if self.key is not None and self.unique_key is not None:
            raise ConfigurationError("a task has a key or a unique key, not both; leave one out")
        if self.priority is not None and self.priority not in PRIORITIES:
            raise ConfigurationError(f"there is no priority {self.priority!r}; give {', '.join(PRIORITIES)}")
        self.times()

    def times(self) -> dict[str, datetime | float | None]:
        """`not_before` and `deadline`, each as a time or as seconds from now."""
        times: dict[str, datetime | float | None] = {}
        for option, given in (("not_before", self.not_before), ("deadline", self.deadline)):
            is_absolute = given is not None and not isinstance(given, timedelta)
            times[option] = _time(option, given) if is_absolute else None
            times[f"{option}_seconds"] = _seconds(option, given) if isinstance(given, timedelta) else None
        return times


def _is_key(key: object) -> bool:
    return isinstance(key, str) and key.isprintable() and 0 < len(key.encode()) <= KEY_BYTES_MAX


def _seconds(option: str, offset: timedelta) -> float:
    if not -OFFSET_MAX <= offset <= OFFSET_MAX:
        raise ConfigurationError(f"{option}= is {offset.days} days from now; give up to {OFFSET_MAX.days}")
    return offset.total_seconds()


def _time(option: str, given: object) -> datetime:
    if isinstance(given, str | date) and not isinstance(given, datetime):
        with suppress(ValueError):
            given = datetime.fromisoformat(str(given))
    if not isinstance(given, datetime):
        shown = repr(printable(given, 50)) if isinstance(given, str) else type(given).__name__
        raise ConfigurationError(f"{option}= takes a datetime, or a timedelta like timedelta(minutes=5), not {shown}")
    as_utc = given.replace(tzinfo=UTC)
    if not EARLIEST <= as_utc <= LATEST:  # like datetime.max, for "never"
        return min(max(as_utc, EARLIEST), LATEST)
    return given
