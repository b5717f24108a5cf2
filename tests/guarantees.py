"""The numbered guarantees of the manual, and the tests that are marked `proves`.

The markers are read from the source: collecting every suite takes long, and some need root or a browser.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).parent.parent
ROW = re.compile(r"^\| ([A-Z]\d+) \|", re.MULTILINE)
# Their tests run real brokers without saying so. Elsewhere such a test is marked `broker`.
REAL_DIRECTORIES = ("integration", "matrix", "swarm", "versions")


@dataclass(frozen=True, slots=True)
class Proof:
    directory: str
    name: str
    guarantees: tuple[str, ...]
    markers: frozenset[str]  # its own and its module's


def numbered(top: Path = TOP) -> list[str]:
    """In the order of the manual."""
    return ROW.findall((top / "docs" / "promises.md").read_text())


def proofs(top: Path = TOP) -> list[Proof]:
    """Raises ValueError for a marker that only pytest could read."""
    return [proof for path in sorted((top / "tests").rglob("test_*.py")) for proof in _proofs_in(path, top / "tests")]


def problems(top: Path = TOP) -> list[str]:
    known, marked = numbered(top), proofs(top)
    proved = {number for proof in marked for number in proof.guarantees}
    messages = [f'{number} has no test: mark one with proves("{number}")' for number in known if number not in proved]
    for proof in marked:
        unknown = [number for number in proof.guarantees if number not in known]
        messages += [f"{proof.name} names {number}, which is not in docs/promises.md" for number in unknown]
        if proof.directory not in REAL_DIRECTORIES and "broker" not in proof.markers:
            messages.append(f"{proof.name} proves nothing on real servers: it is not marked broker")
        if proof.markers & {"skip", "xfail"}:
            messages.append(f"{proof.name} proves nothing while it is marked skip or xfail")
    return messages


def _proofs_in(path: Path, tests: Path) -> Iterator[Proof]:
    source = path.read_text()
    if "mark.proves" not in source:  # parsing every file would take seconds
        return
    module = ast.parse(source)
    assignments = [node for node in module.body if isinstance(node, ast.Assign)]
    inherited = [name for node in assignments if ast.unparse(node.targets[0]) == "pytestmark" for name in _marks(node)]
    unread = _marks(module).count("proves")
    for test in module.body:
        if not isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef) or not test.name.startswith("test_"):
            continue
        calls = [node for node in test.decorator_list if isinstance(node, ast.Call) and _is_proves(node)]
        if calls:
            unread -= len(calls)
            guarantees = tuple(ast.literal_eval(argument) for call in calls for argument in call.args)
            own = [name for node in test.decorator_list for name in _marks(getattr(node, "func", node))]
            yield Proof(path.relative_to(tests).parts[0], test.name, guarantees, frozenset(own + inherited))
    if unread:
        raise ValueError(f'{path}: write each proves marker above a test function, as @pytest.mark.proves("S8")')


def _is_proves(call: ast.Call) -> bool:
    are_literal = bool(call.args) and all(isinstance(argument, ast.Constant) for argument in call.args)
    return ast.unparse(call.func) == "pytest.mark.proves" and are_literal


def _marks(tree: ast.AST) -> list[str]:
    """Each NAME of a `pytest.mark.NAME` in it."""
    attributes = (node for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    return [node.attr for node in attributes if isinstance(node.value, ast.Attribute) and node.value.attr == "mark"]
