"""The form of a rule, and the code that evaluates, checks and prints a table of rules.

A table is data. Each row has a number, named conditions, an outcome and a reason, and the first row that matches
decides. `tables.py` has the two tables of a supervisor.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.core.remarks import Code, Hold

Condition = Callable[[Observation], bool]


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a matching rule asks for: actions to carry out in order, and what to report about them."""

    actions: tuple[object, ...] = ()
    text: str = ""  # the sentence to show; if it is empty, the rule's `why` is shown
    state: str = ""  # the member's state in a word or two, for the status
    held: Hold | None = None  # set if the node has to wait for the operator
    code: Code | None = None  # marks the decision for other code, which never reads the text


@dataclass(frozen=True, slots=True)
class Rule:
    """One row of a table. If all conditions in `when` hold, `then` returns the outcome; `why` gives the reason.

    Users see the names of these functions, in `explain` and in the manual.
    """

    number: int
    when: tuple[Condition, ...]
    then: Callable[[Observation], Outcome]
    why: str
    is_settled: bool = False  # see `settled`


def section(guard: Condition, *rules: Rule) -> tuple[Rule, ...]:
    """Return the rules with `guard` added as the first condition of each."""
    return tuple(replace(rule, when=(guard, *rule.when)) for rule in rules)


def settled(*rules: Rule) -> tuple[Rule, ...]:
    """Mark the rules for a broker that has finished booting. None is urgent, so the supervisor ticks less often."""
    return tuple(replace(rule, is_settled=True) for rule in rules)


def decide(rules: Sequence[Rule], o: Observation) -> Decision:
    """Return the decision of the first rule whose conditions all hold.

    Each condition is evaluated at most once. A table has to end with a rule that always matches.
    """
    results: dict[Condition, bool] = {}
    for rule in rules:
        for condition in rule.when:
            if condition not in results:
                results[condition] = condition(o)
            if not results[condition]:
                break
        else:
            outcome = rule.then(o)
            reason = outcome.text or rule.why
            return Decision(
                rule.number, reason, outcome.actions, outcome.state, outcome.held, outcome.code, rule.is_settled
            )
    raise AssertionError("a rule table must end in a row that always holds")


def check(rules: Sequence[Rule]) -> list[str]:
    """List the mistakes in a table: numbers that do not rise, a missing reason, or conditions in its last rule."""
    mistakes = [f"{rule.number} does not rise" for previous, rule in pairwise(rules) if rule.number <= previous.number]
    mistakes += [f"{rule.number} has no why" for rule in rules if not rule.why]
    if rules[-1].when:
        mistakes.append(f"{rules[-1].number} is last and has conditions")
    return mistakes


def render(title: str, rules: Sequence[Rule]) -> str:
    """Format a table for people to read, with each rule's number, conditions, outcome and reason."""
    lines = [title]
    for rule in rules:
        when = " and ".join(condition.__name__.lstrip("_") for condition in rule.when) or "always"
        lines.append(f"{rule.number}  when {when}\n     {rule.then.__name__.lstrip('_')}: {rule.why}")
    return "\n".join(lines)
