"""Explain why a table of rules did not decide otherwise, for the command `explain`.

For each rule above the one that matched, this finds the first condition that was false, and the facts that it read.
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, is_dataclass
from itertools import groupby
from typing import Any, cast

from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.rules.engine import Condition, Rule, decide

# How many facts are shown. The last one that a condition reads usually decides it, and the one before gives the
# context.
FACTS_SHOWN = 2


@dataclass(frozen=True, slots=True)
class WhyNot:
    """The rules numbered `first` to `last`, which all failed on the same condition."""

    first: int
    last: int
    condition: str
    saw: tuple[str, ...]  # what the condition read, such as `broker.phase ready` or `waited 12 of 15 s`

    def __str__(self) -> str:
        rows = str(self.first) if self.first == self.last else f"{self.first}-{self.last}"
        saw = f" ({', '.join(self.saw)})" if self.saw else ""
        return f"{rows}  not {self.condition}{saw}"


def why_not(rules: Sequence[Rule], o: Observation) -> tuple[WhyNot, ...]:
    """Explain each rule above the one that matches. Neighbours that fail for the same reason are grouped."""
    explanations = []
    for (condition, facts), rows in groupby(_failed(rules, o), key=lambda row: row[1:]):
        numbers = [number for number, *_ in rows]
        explanations.append(WhyNot(numbers[0], numbers[-1], condition, facts))
    return tuple(explanations)


def _failed(rules: Sequence[Rule], o: Observation) -> Iterator[tuple[int, str, tuple[str, ...]]]:
    """Yield the number, the first false condition and its facts for each rule above the one that matches."""
    decision = decide(rules, o)
    paused = [rule for rule in rules if rule.number in decision.paused]
    for rule in rules:
        if rule in paused:
            streak = o.streaks[rule.number]
            waited = f"waited {o.now - streak.succeeded_at:.0f} of {streak.pause_seconds:g} s"
            yield rule.number, "due_again", (f"no effect {streak.successes} times", waited)
        if rule.number == decision.rule:
            return
        if shadowing := [
            one.number for one in paused if one.number < rule.number and rule.number in (one.shadows or ())
        ]:
            yield rule.number, "allowed", (f"rule {shadowing[0]} has to succeed first",)
        elif false_condition := next((condition for condition in rule.when if not condition(o)), None):
            yield rule.number, false_condition.__name__.lstrip("_"), _what_it_saw(false_condition, o)


def _what_it_saw(condition: Condition, o: Observation) -> tuple[str, ...]:
    """Evaluate a condition again, and describe the last facts that it read from the observation."""
    facts: dict[str, str] = {}
    condition(cast(Observation, _Witness(o, "", facts)))
    return tuple(f"{name.rstrip('.')} {value}" for name, value in facts.items())[-FACTS_SHOWN:]


class _Witness:
    """A proxy for an observation, or for a record within it, that notes which attributes are read.

    The notes go into one shared dictionary, by dotted path and with the newest last. `path` is the prefix for
    this record, such as `broker.`.
    """

    def __init__(self, record: Any, path: str, notes: dict[str, str]) -> None:
        self._record = record
        self._path = path
        self._notes = notes

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._record, name)
        self._notes.pop(self._path, None)  # Once a field is read, the note that its record exists is no longer needed.
        if is_dataclass(value):
            self._note(f"{self._path}{name}.", "there")
            return _Witness(value, f"{self._path}{name}.", self._notes)
        # A monotonic time would mean nothing to the reader, so it is not noted.
        is_time = isinstance(value, float) and name.endswith(("at", "since", "now"))
        if not callable(value) and not is_time and name != "me":
            self._note(f"{self._path}{name}", _in_words(value))
        return value

    @property
    def answers(self) -> dict[object, Any]:
        """An empty cache, so that functions decorated with `once` run again and their reads are noted."""
        return {}

    def waited(self, since: float, seconds: float) -> bool:
        """Answer as `Observation.waited` does, and note how much of the wait has passed."""
        self._note("waited", f"{self._record.now - since:.0f} of {seconds:g} s")
        return bool(self._record.waited(since, seconds))

    def _note(self, name: str, value: str) -> None:
        """Record a fact as the newest, even if it was read before."""
        self._notes.pop(name, None)
        self._notes[name] = value


def _in_words(value: object) -> str:
    """Describe a value briefly. A collection is shown by the strings in it, or else by its length."""
    if value is None or value == "":
        return "none"
    if not isinstance(value, Set | Mapping | tuple):
        return str(value)
    names = [item for item in value if isinstance(item, str)]
    return "+".join(sorted(names)) or str(len(value) or "none")
