"""The options with which tasks are submitted, and the checks of their values."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.protocol.queues import PRIORITIES

ANY_FUNCTION = ""  # as `Submission.function`: the definition must have a function, but it may be any
KEY_BYTES_MAX = 1000
OFFSET_MAX = timedelta(days=365_000)
# Times are clamped to this range, because Python cannot read one outside it back in every time zone.
EARLIEST = datetime(1, 1, 4, tzinfo=UTC)
LATEST = datetime(9999, 12, 29, tzinfo=UTC)
When = datetime | timedelta


@dataclass(frozen=True, slots=True)
class Submission:
    """What all tasks of one `submit` or `map` have in common, which is everything but their payloads.

    `name` is the definition's name, and `by` names the submitter in the history. Raises ConfigurationError for an
    invalid option, and WrongArgument for an impossible name.
    """

    name: str
    by: str
    key: str | None = None
    priority: str | None = None
    not_before: When | None = None
    deadline: When | None = None
    function: str | None = None  # the function that the definition must have; None if the caller gave only a name
    module: str = ""  # that function's module, for error messages
    unique_key: str | None = None
    may_have_moved: bool = False  # the function has a fixed name, so it is also accepted under an earlier reference
    positional: int = 0  # how many arguments were given by position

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
        self.times()  # raises for an invalid time

    def times(self) -> dict[str, datetime | float | None]:
        """Return `not_before` and `deadline` as SQL parameters.

        A point in time is under the option's name, and an offset from now under that name with `_seconds`. The other is
        None.
        """
        times: dict[str, datetime | float | None] = {}
        for option, value in (("not_before", self.not_before), ("deadline", self.deadline)):
            is_absolute = value is not None and not isinstance(value, timedelta)
            times[option] = _time(option, value) if is_absolute else None
            times[f"{option}_seconds"] = _seconds(option, value) if isinstance(value, timedelta) else None
        return times

    def naive_times(self) -> dict[str, datetime]:
        """Return those of `not_before` and `deadline` that have no time zone, by the option's name."""
        times = self.times().items()
        return {option: value for option, value in times if isinstance(value, datetime) and value.utcoffset() is None}


def check_same_zone(option: str, naive: datetime, as_stored: datetime) -> None:
    """Raise ConfigurationError unless this machine reads the naive time as PostgreSQL does, which gives `as_stored`.

    Otherwise the caller may mean either: `datetime.now()` and `datetime.utcnow()` look alike.
    """
    if naive.astimezone(UTC) != as_stored.astimezone(UTC):
        raise ConfigurationError(
            f"{option}= has no time zone, and this machine's differs from PostgreSQL's, so nothing was submitted; "
            "give one, as in datetime.now(UTC) + timedelta(hours=1)"
        )


def _is_key(key: object) -> bool:
    return isinstance(key, str) and key.isprintable() and 0 < len(key.encode()) <= KEY_BYTES_MAX


def _seconds(option: str, offset: timedelta) -> float:
    if not -OFFSET_MAX <= offset <= OFFSET_MAX:
        raise ConfigurationError(f"{option}= is {offset.days} days from now; give up to {OFFSET_MAX.days}")
    return offset.total_seconds()


def _time(option: str, value: object) -> datetime:
    """Return the option's value as a datetime between `EARLIEST` and `LATEST`. It may also be a date or ISO 8601
    text.
    """
    if isinstance(value, str | date) and not isinstance(value, datetime):
        with suppress(ValueError):
            value = datetime.fromisoformat(str(value))
    if not isinstance(value, datetime):
        shown = repr(printable(value, 50)) if isinstance(value, str) else type(value).__name__
        raise ConfigurationError(f"{option}= takes a datetime, or a timedelta like timedelta(minutes=5), not {shown}")
    as_utc = value.replace(tzinfo=UTC)
    if not EARLIEST <= as_utc <= LATEST:  # such as datetime.max, which callers use for "never"
        return min(max(as_utc, EARLIEST), LATEST)
    return value
