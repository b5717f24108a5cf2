"""The form of a rule, and the code that evaluates, checks and prints a table of rules.

A table is data. Each row has a number, named conditions, an outcome and a reason, and the first row that matches
decides. `tables.py` has the two tables of a supervisor.

A rule whose action has had no effect several times *pauses* between its attempts (`streaks.py`). It then still decides,
but without its actions, because later rules may be safe only where it does not match. A rule that is marked as
`yielding` lets them decide instead.
"""

from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from rmqcluster.cluster.core.backoff import essence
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
    # Returns the facts that the action has to change, something false if there are none, or None while they are
    # unknown. A rule needs this if its conditions also fail while it waits to see the effect, or if its actions differ
    # between attempts. Without it, the actions stand for the cause. It must not rely on any condition.
    cause: Callable[[Observation], object] | None = None
    shadows: Container[int] | None = None  # the later rules that must not decide while this one pauses; None for all


def section(guard: Condition, *rules: Rule) -> tuple[Rule, ...]:
    """Return the rules with `guard` added as the first condition of each."""
    return tuple(replace(rule, when=(guard, *rule.when)) for rule in rules)


def settled(*rules: Rule) -> tuple[Rule, ...]:
    """Mark the rules for a broker that has finished booting. None is urgent, so the supervisor ticks less often."""
    return tuple(replace(rule, is_settled=True) for rule in rules)


def yielding(*rules: Rule, but_not_to: Container[int] = ()) -> tuple[Rule, ...]:
    """Mark the rules that let later ones decide while they pause, except those with the numbers `but_not_to`."""
    return tuple(replace(rule, shadows=but_not_to) for rule in rules)


def decide(rules: Sequence[Rule], o: Observation) -> Decision:
    """Return the decision of the first rule whose conditions all hold, and that neither yields nor is shadowed.

    Each condition is evaluated at most once. A table has to end with a rule that always matches.
    """
    results: dict[Condition, bool] = {}
    paused: tuple[int, ...] = ()
    shadowed: list[Container[int]] = []
    for rule in rules:
        if shadowed and any(rule.number in numbers for numbers in shadowed):
            continue
        for condition in rule.when:
            if condition not in results:
                results[condition] = condition(o)
            if not results[condition]:
                break
        else:
            outcome = rule.then(o)
            actions = outcome.actions
            if _pauses(rule, o, actions):
                paused = (*paused, rule.number)
                actions = ()
                if rule.shadows is not None:
                    shadowed.append(rule.shadows)
                    continue
            reason = outcome.text or rule.why
            return Decision(
                rule.number, reason, actions, outcome.state, outcome.held, outcome.code, rule.is_settled, paused
            )
    raise AssertionError("a rule table must end in a row that always holds")


def cause_of(rule: Rule, o: Observation, actions: Sequence[object]) -> object:
    """Return what a matching rule wants to change with these actions, in a form that can be compared."""
    return rule.cause(o) if rule.cause is not None else tuple(map(essence, actions))


def circumstances(o: Observation) -> object:
    """Return a value that changes with the broker's phase, the lease, and each gap in the replies or data of Redis."""
    return o.broker.since, o.lease_since, o.steady_since


def _pauses(rule: Rule, o: Observation, actions: Sequence[object]) -> bool:
    """Tell whether a matching rule has to wait, because its actions have left this very cause as it was."""
    streak = o.streaks.get(rule.number)
    if streak is None or not actions or not streak.pause_seconds or o.waited(streak.succeeded_at, streak.pause_seconds):
        return False
    return (streak.cause, streak.circumstances) == (cause_of(rule, o, actions), circumstances(o))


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
