"""Takes away what an observation knows, piece by piece: no rule may destroy anything because of that.

Each row is held to it by its own tests, through `fires`, and so is each row that is yet to be written.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import cache
from itertools import combinations
from types import NoneType, UnionType
from typing import Any, get_args, get_type_hints

from rmqcluster.cluster.core.destructive import is_destructive
from rmqcluster.cluster.core.model import BrokerState, Decision, Observation, Policy, Silence, View
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.rules.engine import Rule, decide

Path = tuple[str, ...]
WHOLE = (BrokerState, Policy, QueueReport, View, Silence)  # known by this process itself, or read in one piece
KNOWN = {
    *("busy", "handled", "suspects"),  # by this process itself
    *("cluster_id", "held", "record", "claim", "lease", "operation", "paused", "heartbeats"),  # None: there is none
}


def ignorance(rules: Sequence[Rule], o: Observation) -> list[str]:
    """What the table destroys only because one thing, two things, or everything that others say is unknown."""
    known = list(inputs(o))
    deaf = [(path, blank) for path, blank in known if path[0] not in ("store", "disk")]
    deaf += [(path, blank) for path, blank in known if path[:2] == ("store", "announcements") and len(path) == 3]
    some: list[Sequence[tuple[Path, Any]]] = [deaf]
    if not _destroys(decide(rules, o), o):
        some += [*((one,) for one in known), *combinations(known, 2)]
    found = []
    for blanks in some:
        poorer = o
        for path, blank in blanks:
            poorer = _without(poorer, path, blank)
        decision = _decision(rules, poorer)
        if decision is not None and _destroys(decision, poorer):
            found.append(f"rule {decision.rule}, not knowing {' and '.join('.'.join(path) for path, _ in blanks)}")
    return found


def inputs(found: Any, at: Path = ()) -> Iterator[tuple[Path, Any]]:
    """Each thing that is known, and what stands there when it is not: None, or a list or a mapping without it."""
    for name, may_be_unknown in _fields(type(found)):
        value, path = getattr(found, name), (*at, name)
        if value is None or name in KNOWN:
            continue
        if may_be_unknown:
            yield path, None
        if isinstance(value, WHOLE):
            continue
        if isinstance(value, Mapping):
            for key, inner in value.items():
                yield (*path, key), None
                yield from inputs(inner, (*path, key)) if is_dataclass(inner) and not isinstance(inner, WHOLE) else ()
        elif isinstance(value, frozenset | tuple) and value:
            yield path, type(value)()
        elif is_dataclass(value):
            yield from inputs(value, path)


@cache
def _fields(kind: type) -> tuple[tuple[str, bool], ...]:
    """Names, and whether None means unknown. A time that is None says that something never happened here."""
    hints = get_type_hints(kind)
    options = {name: get_args(hint) if isinstance(hint, UnionType) else () for name, hint in hints.items()}
    return tuple((f.name, NoneType in options[f.name] and float not in options[f.name]) for f in fields(kind))


def _without(found: Any, path: Path, blank: Any) -> Any:
    """The same with that one thing unknown."""
    name, rest = path[0], path[1:]
    if found is None or (isinstance(found, Mapping) and name not in found):
        return found
    if isinstance(found, Mapping):
        left = {key: value for key, value in found.items() if key != name}
        return {**left, name: _without(found[name], rest, blank)} if rest else left
    return replace(found, **{name: _without(getattr(found, name), rest, blank) if rest else blank})


def _destroys(decision: Decision, o: Observation) -> bool:
    return any(is_destructive(action, o) for action in decision.actions)


def _decision(rules: Sequence[Rule], o: Observation) -> Decision | None:
    """None for what cannot be: a row that is guarded by one that would have come first."""
    try:
        return decide(rules, o)
    except AssertionError:
        return None
