"""`python -m tests.mutants` breaks the decisions one condition at a time: each must be noticed by a test, or be argued.

Of every row of the rule tables each condition is left out and turned round; of every function in `GUARDED` each guard
(an `if` that only returns or raises) and each operand of an `and` or `or` is left out. What no test notices is looked
for in the simulation. Whatever lives has to be named, with the reason why it cannot matter, in `equivalent_mutants.md`.
"""

import argparse
import ast
import importlib
import inspect
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from types import CodeType
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from rmqcluster.cluster.rules import engine
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES

ROOT = Path(__file__).resolve().parent.parent
ARGUED = ROOT / "tests" / "equivalent_mutants.md"
RULE_TESTS = (
    "tests/cluster/rules",
    *(f"tests/cluster/core/test_{name}.py" for name in ("nearly", "sections", "unknowns")),
)
SIGNED = "fakeredis and (later_format or another_cluster)"
IN_MEMORY = ("tests/cluster/store", "-k", f"memory or ({SIGNED})")  # of the contract that all stores keep
GUARDED: dict[str, tuple[str, ...]] = {  # module -> the tests that know its functions
    f"rmqcluster.cluster.store.{name}": IN_MEMORY
    for name in ("actor", "founding", "heartbeat", "membership", "operation_record")
}
ENDLESS_SECONDS = 60.0  # of processor time, so that a busy machine catches no mutant: a loop may lose its guard
SEEDS, TRIED = 60, 4  # seeds in which a difference is looked for; of those that have one, how many are played


@dataclass(frozen=True, slots=True)
class Mutant:
    """One change of a living object, undone by setting `attribute` back."""

    name: str
    subject: Any
    attribute: str
    changed: Any

    @contextmanager
    def alive(self) -> Iterator[None]:
        before = getattr(self.subject, self.attribute)
        object.__setattr__(self.subject, self.attribute, self.changed)
        try:
            yield
        finally:
            object.__setattr__(self.subject, self.attribute, before)


# ---- the rule tables ----


def of_rules(rules: Iterable[engine.Rule]) -> Iterator[Mutant]:
    """Each condition of each row, left out and turned round."""
    for rule in rules:
        for i, condition in enumerate(rule.when):
            before, after, name = rule.when[:i], rule.when[i + 1 :], condition.__name__
            yield Mutant(f"{rule.number} without {name}", rule, "when", before + after)
            yield Mutant(f"{rule.number} not {name}", rule, "when", (*before, _turned(condition), *after))


def _turned(condition: engine.Condition) -> engine.Condition:
    return wraps(condition)(lambda o: not condition(o))


def differing(rules: Iterable[engine.Rule], o: Any) -> Iterator[str]:
    """Which mutants decide otherwise: of a condition that alone keeps a row from holding, or of the row that holds."""
    for rule in rules:
        false = []
        for condition in rule.when:
            try:
                holds = condition(o)
            except AssertionError:  # it is guarded by the one that is false
                holds = True
            false += [] if holds else [condition.__name__]
            if len(false) > 1:
                break
        if len(false) == 1:
            yield from (f"{rule.number} without {false[0]}", f"{rule.number} not {false[0]}")
        elif not false:
            yield from (f"{rule.number} not {condition.__name__}" for condition in rule.when)
            return


@contextmanager
def instead(function: Callable[..., Any], other: Callable[..., Any]) -> Iterator[None]:
    """Another function wherever this one was imported to."""
    name = function.__name__
    places = [m for m in list(sys.modules.values()) if getattr(m, name, None) is function]
    for module in places:
        setattr(module, name, other)
    try:
        yield
    finally:
        for module in places:
            setattr(module, name, function)


@contextmanager
def watched(seen: set[str]) -> Iterator[None]:
    """Collect in `seen` which mutants would have decided otherwise."""
    decide = engine.decide

    def watching(rules: Any, o: Any) -> Any:
        seen.update(differing(rules, o))
        return decide(rules, o)

    with instead(decide, watching):
        yield


# ---- functions ----


def of_guards(target: str) -> Iterator[Mutant]:
    """Each guard and each operand in the functions of a module, left out."""
    module = importlib.import_module(target)
    source = inspect.getsource(module)
    for number in range(len(list(_places(ast.parse(source))))):
        tree = ast.parse(source)
        function, parts, i, nothing = list(_places(tree))[number]
        left_out, parts[i] = parts[i], ast.copy_location(nothing, parts[i])
        words = ast.unparse(left_out.test if isinstance(left_out, ast.If) else left_out)
        code = next(c for c in _codes(compile(tree, str(module.__file__), "exec")) if c.co_qualname == function)
        found: Any = module
        for part in function.split("."):
            found = inspect.getattr_static(found, part)
        found = inspect.unwrap(getattr(found, "__func__", found))
        yield Mutant(f"{function}:{left_out.lineno} without {words}", found, "__code__", code)


def _places(tree: ast.AST, inside: str = "") -> Iterator[tuple[str, list[Any], int, ast.AST]]:
    """Function, the list and the index of what can be left out, and what stands there then."""
    for node in ast.iter_child_nodes(tree):
        outer = f"{inside}." if inside and isinstance(tree, ast.ClassDef) else ""
        named = isinstance(node, ast.ClassDef | ast.FunctionDef) and isinstance(tree, ast.Module | ast.ClassDef)
        yield from _places(node, f"{outer}{node.name}" if named else inside)  # type: ignore[attr-defined]
        if isinstance(node, ast.If) and not node.orelse and isinstance(node.body[-1], ast.Return | ast.Raise):
            steps = next(steps for steps in (tree.body, getattr(tree, "orelse", [])) if node in steps)  # type: ignore[attr-defined]
            yield inside, steps, steps.index(node), ast.Pass()
        if isinstance(node, ast.BoolOp) and inside:
            neutral = ast.Constant(isinstance(node.op, ast.And))
            yield from ((inside, node.values, i, neutral) for i, part in enumerate(node.values) if not _is_typed(part))


def _is_typed(part: ast.expr) -> bool:
    """What only asks for None, or stands in for it, cannot be left out: the type checker notices."""
    compares = isinstance(part, ast.Compare) and isinstance(part.comparators[0], ast.Constant)
    return isinstance(part, ast.Constant) or (compares and part.comparators[0].value is None)  # type: ignore[attr-defined]


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


# ---- who notices ----


def _of_its_row(mutant: Mutant, items: list[pytest.Item]) -> list[pytest.Item]:
    return [item for item in items if f"test_{mutant.name.split()[0]}_" in item.name]


class Hunt:
    """A plugin of pytest: the collected tests are run on each mutant until one fails."""

    def __init__(self, mutants: list[Mutant], watches: bool, only_quick: bool) -> None:
        self._mutants, self._watches, self._only_quick = mutants, watches, only_quick
        self.living: list[Mutant] = []

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Without the long search for what an unknown answer destroys, then with it for those that still live."""
        if not self._watches:
            self._require_passing(session.items)
            self.living = [m for m in self._mutants if self._lives(m, session.items)]
            return True
        from tests.support.builders.unknowns import ignorance

        tests: dict[str, list[pytest.Item]] = defaultdict(list)  # mutant -> those in which it makes a difference
        long = [item for item in session.items if "exhaustive" in item.name or "unknowns" in item.nodeid]
        with instead(ignorance, lambda _rules, _o: []):
            for item in (item for item in session.items if item not in long):
                seen: set[str] = set()
                with watched(seen):
                    self._require_passing([item])
                for name in seen or {m.name for m in self._mutants}:  # it looks at the tables themselves
                    tests[name].append(item)
            self.living = [m for m in self._mutants if self._lives(m, tests[m.name])]
        print(f"{len(self.living)} of {len(self._mutants)} live after the quick tests", flush=True)
        if self.living and not self._only_quick:
            self._require_passing(long)
            self.living = [m for m in self.living if self._lives(m, [*_of_its_row(m, session.items), *long])]
        return True

    def _require_passing(self, items: list[pytest.Item]) -> None:
        """A test that fails anyway would seem to catch every mutant."""
        for item in items:
            if not self._passes(item):
                pytest.exit(f"{item.nodeid} fails without any mutant", returncode=pytest.ExitCode.TESTS_FAILED)

    def _lives(self, mutant: Mutant, items: list[pytest.Item]) -> bool:
        with mutant.alive():
            return all(self._passes(item) for item in items)

    def _passes(self, item: pytest.Item) -> bool:
        """Called directly where it needs no fixture: a report with its traceback takes longer than the test."""
        values = item.callspec.params if hasattr(item, "callspec") else {}
        signal.setitimer(signal.ITIMER_PROF, ENDLESS_SECONDS)
        try:
            if not isinstance(item, pytest.Function) or set(item.fixturenames) - values.keys():
                return not any(report.failed for report in runtestprotocol(item, log=False, nextitem=None))
            item.obj(**values)
        except Exception:
            return False
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0.0)
        return True


def in_the_simulation(living: list[Mutant], run: Callable[[int], Any]) -> Iterator[tuple[Mutant, str]]:
    """What the seeds say of those that the tests let live."""
    seeds: dict[str, list[int]] = defaultdict(list)
    for seed in range(SEEDS if living else 0):
        seen: set[str] = set()
        with watched(seen):
            run(seed)
        for name in seen:
            seeds[name].append(seed)
    for mutant in living:
        said = f"decides otherwise in {len(seeds[mutant.name])} of {SEEDS} seeds"
        for seed in seeds[mutant.name][:TRIED]:
            with mutant.alive():
                try:
                    failure = run(seed).failure
                except Exception as bug:
                    failure = repr(bug)
            if failure:
                said = f"caught by seed {seed}: {failure}"
                break
        yield mutant, said


def _end(*_: object) -> None:
    raise TimeoutError(f"no end within {ENDLESS_SECONDS:g} s")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("--only", default="", help="those whose name contains this")
    parser.add_argument("--quick", action="store_true", help="neither the longest tests nor the simulation")
    asked = parser.parse_args()
    signal.signal(signal.SIGPROF, _end)
    from tests.sim.run import run_seed

    began, count, living = time.monotonic(), 0, []
    groups = [(list(of_rules((*MEMBER_RULES, *MONITOR_RULES))), RULE_TESTS)]
    groups += [(list(of_guards(module)), tests) for module, tests in GUARDED.items()]
    for all_mutants, tests in groups:
        mutants = [m for m in all_mutants if asked.only in m.name]
        hunt = Hunt(mutants, tests is RULE_TESTS, asked.quick)
        if exit_code := pytest.main(["-qq", "-p", "no:cacheprovider", *tests], plugins=[hunt]):
            return exit_code
        count, living = count + len(mutants), living + hunt.living
        print(f"{len(mutants)} mutants, {len(hunt.living)} not noticed by {' '.join(tests)}", flush=True)
    argued, unargued = ARGUED.read_text(), 0
    said_of = ((m, "not noticed") for m in living) if asked.quick else in_the_simulation(living, run_seed)
    for mutant, said in said_of:
        known = f"`{mutant.name}`" in argued or said.startswith("caught")
        unargued += not known
        print(f"{mutant.name}: {said}{'' if known else ' (NOT ARGUED)'}", flush=True)
    print(f"{count} mutants, {unargued} live and are not argued in {ARGUED.name}, {time.monotonic() - began:.0f} s")
    return 1 if unargued else 0


if __name__ == "__main__":
    sys.exit(main())
