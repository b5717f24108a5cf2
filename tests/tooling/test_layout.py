"""How the tests, the benchmarks and the scripts import the helpers of the tests."""

import ast
import re
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SHARED = (
    "tests/support",
    # These are programs and scenarios of their own, which others run or check.
    *(f"tests/{name}" for name in ("chaos", "failover", "past_faults", "robustness", "sim", "suites")),
)
# Other interpreters run these, without the package `tests`.
STANDALONE = (
    "tests/chaos/app",
    "tests/deploy/demo/wagtail_editor.py",
    "tests/examples",
    "tests/support/clusters/closed",
    "tests/support/other_clients/programs",
)
PATH_EDIT = re.compile(r"sys\.path(\.(append|extend|insert)\(|(\[.*\])? \+?= )")


def imported_names(file: Path, node: ast.AST) -> list[str]:
    if isinstance(node, ast.ImportFrom):
        module = resolve_name("." * node.level + (node.module or ""), ".".join(file.parent.parts))
        return [module, *(f"{module}.{alias.name}" for alias in node.names)]
    return [alias.name for alias in node.names] if isinstance(node, ast.Import) else []


def problems(file: Path, source: str) -> Iterator[str]:
    if file.is_relative_to("tests") and not (ROOT / file).with_name("__init__.py").exists():
        yield f"{file} has no __init__.py beside it"
    lines = source.split("\n")
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.stmt) and PATH_EDIT.match(lines[node.lineno - 1], node.col_offset):
            yield f"{file} edits sys.path"
        for name in imported_names(file, node):
            helper = Path(name.replace(".", "/") + ".py")
            if helper.match("test_*.py") or helper.name == "conftest.py":
                yield f"{file} imports {name}: move what they share into a helper"
            elif name.startswith("tests.") and (ROOT / helper).exists() and not may_import(file, helper):
                yield f"{file} imports {name}: move that into tests/support"


def may_import(file: Path, helper: Path) -> bool:
    return helper.parent in (Path("tests"), *file.parents) or any(map(helper.is_relative_to, SHARED))


@pytest.mark.ci
def test_directories_share_helpers_only_through_the_support_package():
    files = [path.relative_to(ROOT) for top in ("tests", "bench", "scripts") for path in (ROOT / top).rglob("*.py")]
    modules = [file for file in files if not any(map(file.is_relative_to, STANDALONE))]

    assert modules
    assert [problem for file in modules for problem in problems(file, (ROOT / file).read_text())] == []


@pytest.mark.parametrize(
    "source",
    [
        "sys.path.insert(0, 'tests')",
        "sys.path[:0] = ['tests']",
        "sys.path += ['tests']",
        "from tests.client import test_round_trip",
        "from .conftest import run",
        "from tests.cli.cli_bench import Bench",
    ],
)
def test_each_other_way_to_share_is_noticed(source):
    assert len(list(problems(Path("tests/client/test_it.py"), source))) == 1
