"""The rule table as data: the first match wins; every row has a number, named conditions and a reason."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.core.remarks import Code, Hold

Condition = Callable[[Observation], bool]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a row requests. `text` is the sentence shown; if it is empty, the row's reason."""

    actions: tuple[object, ...] = ()
    text: str = ""
    state: str = ""
    held: Hold | None = None
    code: Code | None = None


@dataclass(frozen=True, slots=True)
class Rule:
    number: int
    when: tuple[Condition, ...]
    then: Callable[[Observation], Outcome]
    why: str


def section(guard: Condition, *rules: Rule) -> tuple[Rule, ...]:
    """Rows that match only if `guard` holds."""
    return tuple(replace(rule, when=(guard, *rule.when)) for rule in rules)


def decide(rules: Sequence[Rule], o: Observation) -> Decision:
    """The first row whose conditions all hold, each asked once. The last row of each table holds always."""
    holds: dict[Condition, bool] = {}
    for rule in rules:
        for condition in rule.when:
            if condition not in holds:
                holds[condition] = condition(o)
            if not holds[condition]:
                break
        else:
            outcome = rule.then(o)
            reason = outcome.text or rule.why
            return Decision(rule.number, reason, outcome.actions, outcome.state, outcome.held, outcome.code)
    raise AssertionError("a rule table must end in a row that always holds")


def check(rules: Sequence[Rule]) -> list[str]:
    """Mistakes in a table: numbers that do not rise, a last row with conditions, a missing reason."""
    found = [f"{b.number} does not rise" for a, b in pairwise(rules) if b.number <= a.number]
    found += [f"{r.number} has no why" for r in rules if not r.why]
    if rules[-1].when:
        found.append(f"{rules[-1].number} is last and has conditions")
    return found


def render(title: str, rules: Sequence[Rule]) -> str:
    """The table for people, one row a rule."""
    lines = [title]
    for r in rules:
        when = " and ".join(c.__name__.lstrip("_") for c in r.when) or "always"
        lines.append(f"{r.number}  when {when}\n     {r.then.__name__.lstrip('_')}: {r.why}")
    return "\n".join(lines)
