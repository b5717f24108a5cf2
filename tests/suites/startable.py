"""Finds the tests that cannot even start, at every level and in every directory. It runs no test and no fixture."""

import ast
import pkgutil
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from tests.suites.catalog import EVERY_LEVEL

# Only `make test-page` installs them.
BROWSER_PACKAGES = {"playwright": "sync_api", "axe_playwright_python": "sync_playwright"}
OWN_PACKAGES = ("rmqcluster", "tests")


class Problems:
    """A pytest plugin that looks for what collecting alone does not show."""

    def __init__(self) -> None:
        self.messages: list[str] = []

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        for item in session.items:
            # `--setup-plan` finds these too, but sets up and reports each of the many thousand tests.
            missing = set(item.fixturenames) - {"request", *item._fixtureinfo.name2fixturedefs}
            self.messages += [f"{item.nodeid} needs the fixture {name}, which does not exist" for name in missing]
        for path in sorted((session.config.rootpath / "tests").rglob("*.py")):
            self.messages += _unresolved(path)


def _unresolved(path: Path) -> Iterator[str]:
    for line, name in _late_names(ast.parse(path.read_bytes(), path)):
        try:
            pkgutil.resolve_name(name)
        except (ImportError, AttributeError) as error:
            yield f"{path}:{line} names {name}, which does not exist: {error}"


def _late_names(module: ast.Module) -> Iterator[tuple[int, str]]:
    """The dotted names that are looked up only while a test runs: patched by their text, or imported in a function."""
    for node in ast.walk(module):
        match node:
            case ast.Call(
                func=ast.Attribute(attr="setattr" | "delattr") | ast.Attribute(value=ast.Name("mock"), attr="patch"),
                args=[ast.Constant(str(name)), *_],
            ) if all(keyword.arg not in ("raising", "create") for keyword in node.keywords):
                yield node.lineno, name
            case ast.ImportFrom(module=str(source)) if node.col_offset and source.partition(".")[0] in OWN_PACKAGES:
                yield from ((node.lineno, f"{source}.{alias.name}") for alias in node.names)


def main() -> int:
    for package, module in BROWSER_PACKAGES.items():
        if not find_spec(package):
            sys.modules[package] = sys.modules[f"{package}.{module}"] = MagicMock()
    problems = Problems()
    everything = ["-m", EVERY_LEVEL, "--override-ini=norecursedirs=.*", "tests"]
    code = pytest.main(["--collect-only", "-qqq", "--assert=plain", *everything], plugins=[problems])
    print(*problems.messages, sep="\n")
    return 1 if code or problems.messages else 0


if __name__ == "__main__":
    sys.exit(main())
