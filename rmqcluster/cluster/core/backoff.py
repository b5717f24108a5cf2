"""The growing pause before an action is repeated, after it has failed or has had no effect. Pure.

An action has had *no effect* if it reported success, and its rule then finds the same *cause* again. A `RuleStreak`
counts such successes. `cluster/rules/streaks.py` says when one begins and ends.
"""

from dataclasses import dataclass, fields, replace
from typing import Any

PAUSE_SECONDS = 10.0  # the first pause
PAUSE_SECONDS_MAX = 300.0
# So many successes in a row need no pause. A rule may decide twice on one reading, and a cause may return at once.
FREE_TRIES = 3
_WORDS = ("reason", "text", "why", "rule")  # the fields in which an action only explains itself


def pause_seconds(setbacks: int, longest_seconds: float = PAUSE_SECONDS_MAX) -> float:
    """Return the pause after so many setbacks in a row. It doubles with each, up to `longest_seconds`."""
    return min(longest_seconds, PAUSE_SECONDS * 2.0 ** max(0, min(setbacks, 10) - 1))


@dataclass(frozen=True, slots=True)
class IneffectiveAction:
    """What a member announces about a rule whose action has had no effect."""

    rule: int
    name: str  # of the rule's outcome, as the manual lists it
    times: int

    def __str__(self) -> str:
        return f"{self.name} (rule {self.rule}) reported success {self.times} times, and had no effect"


@dataclass(frozen=True, slots=True)
class RuleStreak:
    """The attempts that one rule has made for one unchanged cause."""

    cause: object
    circumstances: object  # Under others, the same action may work, so a new streak begins.
    action: object  # the last action of the rule's outcome, as `essence` returns it; its success counts for all
    successes: int = 0
    succeeded_at: float = 0.0
    read_at: float = 0.0  # when Redis was read for the last attempt
    ineffective: IneffectiveAction | None = None  # set once the cause has outlasted the free tries

    def after_success(self, now: float, *, writes_to_redis: bool) -> "RuleStreak":
        """Return the streak with one more success.

        A write to Redis does not count if it was decided on a reading that could not show the previous one.
        """
        if writes_to_redis and self.read_at < self.succeeded_at:
            return self
        return replace(self, successes=self.successes + 1, succeeded_at=now)

    @property
    def pause_seconds(self) -> float:
        """The pause between the last success and the next attempt."""
        return pause_seconds(self.successes - FREE_TRIES + 1) if self.successes >= FREE_TRIES else 0.0


def essence(action: Any) -> object:
    """Return an action without its words, and with only the id of its operation, whose record every renewal changes."""
    blanks: dict[str, object] = {field.name: None for field in fields(action) if field.name in _WORDS}
    if (operation := getattr(action, "operation", None)) is not None:
        blanks["operation"] = operation.id
    return replace(action, **blanks)
