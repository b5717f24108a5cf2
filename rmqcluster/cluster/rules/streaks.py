"""Follows the rules whose actions report success, to notice those that have no effect. Pure.

A rule's streak begins when it acts. It ends when its cause is seen to have gone or changed, so neither progress in
steps nor a cause that comes back adds to it. It also ends when the circumstances change. An action that only reads,
such as an inspection, never counts as a success. `engine.decide` makes a rule pause once its streak is long enough.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.actions import INSPECTION
from rmqcluster.cluster.core.backoff import FREE_TRIES, IneffectiveAction, RuleStreak, essence
from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.rules.engine import Rule, cause_of, circumstances

SHOWN_SECONDS = 2.0  # how long an effect may take to show, as when a killed process has yet to end


def followed(
    streaks: Mapping[int, RuleStreak], rules: Sequence[Rule], o: Observation, decision: Decision | None
) -> dict[int, RuleStreak]:
    """Return the streaks, by the number of their rule, after the table `rules` has made its `decision` or none.

    Those of another table stay as they are.
    """
    result = dict(streaks)
    if not streaks and (decision is None or not decision.actions):
        return result
    for rule in rules:
        streak = result.pop(rule.number, None)
        if streak is not None and streak.circumstances != circumstances(o):
            streak = None
        if decision is not None and (streak := _next(streak, rule, o, decision)) is not None:
            result[rule.number] = streak
    return result


def _next(streak: RuleStreak | None, rule: Rule, o: Observation, decision: Decision) -> RuleStreak | None:
    """Return the streak that one rule has after this decision, or None."""
    if decision.rule == rule.number and decision.actions:
        cause = cause_of(rule, o, decision.actions)
        action = essence(decision.actions[-1])
        read_at = o.store.at if o.store is not None else o.now
        if streak is None or streak.cause != cause:
            return RuleStreak(cause, circumstances(o), action, read_at=read_at)
        return _seen_again(replace(streak, action=action, read_at=read_at), rule, o)
    if streak is None:
        return None
    if rule.number in decision.paused:
        return _seen_again(streak, rule, o)
    if rule.cause is not None:
        return streak if rule.cause(o) in (None, streak.cause) else None
    if streak.pause_seconds and o.busy == INSPECTION:
        return streak  # Inspections run during the pause, and many rules match only while the member is idle.
    # While an earlier rule acts, this one is not asked, so it is unknown whether its cause remains.
    return streak if decision.rule < rule.number and decision.actions else None


def _seen_again(streak: RuleStreak, rule: Rule, o: Observation) -> RuleStreak:
    """Mark the action as ineffective if its free tries are used up, and the last has had time to show its effect."""
    has_had_time = evidence.was_read_after if o.store is not None else Observation.waited
    if streak.successes < FREE_TRIES or not has_had_time(o, streak.succeeded_at, SHOWN_SECONDS):
        return streak
    name = rule.then.__name__.strip("_").replace("_", " ")
    return replace(streak, ineffective=IneffectiveAction(rule.number, name, streak.successes))
