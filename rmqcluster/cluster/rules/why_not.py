"""Why a table did not do something else: for each row above the one that matched, the condition in its way."""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, is_dataclass
from itertools import groupby
from typing import Any, cast

from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.rules.engine import Condition, Rule

FACTS_SHOWN = 2  # a condition ends with the value that decides it; the one before tells what that belongs to


@dataclass(frozen=True, slots=True)
class WhyNot:
    """Rows `first` to `last` did not match, all for the same condition."""

    first: int
    last: int
    condition: str
    saw: tuple[str, ...]  # `broker.phase ready`, `waited 12 of 15 s`

    def __str__(self) -> str:
        rows = str(self.first) if self.first == self.last else f"{self.first}-{self.last}"
        saw = f" ({', '.join(self.saw)})" if self.saw else ""
        return f"{rows}  not {self.condition}{saw}"


def why_not(rules: Sequence[Rule], o: Observation) -> tuple[WhyNot, ...]:
    """The rows above the one that matches, neighbours with the same reason together."""
    found = []
    for (condition, saw), rows in groupby(_failed(rules, o), key=lambda row: row[1:]):
        numbers = [number for number, *_ in rows]
        found.append(WhyNot(numbers[0], numbers[-1], condition, saw))
    return tuple(found)


def _failed(rules: Sequence[Rule], o: Observation) -> Iterator[tuple[int, str, tuple[str, ...]]]:
    for rule in rules:
        failed = next((one for one in rule.when if not one(o)), None)
        if failed is None:
            return
        yield rule.number, failed.__name__.lstrip("_"), _what_it_saw(failed, o)


def _what_it_saw(condition: Condition, o: Observation) -> tuple[str, ...]:
    seen: dict[str, str] = {}
    condition(cast(Observation, _Witness(o, "", seen)))
    return tuple(f"{name.rstrip('.')} {value}" for name, value in seen.items())[-FACTS_SHOWN:]


class _Witness:
    """Stands in for a record, and notes what is read of it, the newest last."""

    def __init__(self, record: Any, path: str, seen: dict[str, str]) -> None:
        self._record, self._path, self._seen = record, path, seen

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._record, name)
        self._seen.pop(self._path, None)  # a record whose fields are read need not be named itself
        if is_dataclass(value):
            self._note(f"{self._path}{name}.", "there")
            return _Witness(value, f"{self._path}{name}.", self._seen)
        is_time = isinstance(value, float) and name.endswith(("at", "since", "now"))  # of no use without a clock
        if not callable(value) and not is_time and name != "me":
            self._note(f"{self._path}{name}", _in_words(value))
        return value

    @property
    def answers(self) -> dict[object, Any]:
        """Nothing is known here, so that every question is evaluated again."""
        return {}

    def waited(self, since: float, seconds: float) -> bool:
        self._note("waited", f"{self._record.now - since:.0f} of {seconds:g} s")
        return bool(self._record.waited(since, seconds))

    def _note(self, name: str, value: str) -> None:
        self._seen.pop(name, None)
        self._seen[name] = value


def _in_words(value: object) -> str:
    """Of a collection its names, or how many there are."""
    if value is None or value == "":
        return "none"
    if not isinstance(value, Set | Mapping | tuple):
        return str(value)
    names = [one for one in value if isinstance(one, str)]
    return "+".join(sorted(names)) or str(len(value) or "none")
