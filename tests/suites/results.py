"""How each file last did, and whether that still says something about the code as it is now."""

import hashlib
import json
import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from urllib.parse import quote

from .catalog import SuiteFile

VARIABLE = "TEST_RESULTS"
DEFAULT_DIRECTORY = ".test-results"
GIT_SECONDS = 60.0
# The variables that choose what the tests run on, each with the values that mean its default.
PLATFORM = {"RABBITMQ": ("auto", "4.2"), "SUITE": ("sid",), "ENGINE": (), "VERSIONS": ()}
IMPORTED_TESTS = re.compile(rb"^\s*(?:from|import) [\w.]*\b(test_\w+)", re.MULTILINE)


class Standing(StrEnum):
    NEVER_RUN = "never run"
    FAILING = "failing"
    STALE = "stale"
    PASSED = "passed"


@dataclass(frozen=True, slots=True)
class Result:
    commit: str
    fingerprint: str
    seconds: float
    passed: int
    failed: int
    skipped: int


def standing(result: Result | None, fingerprint: str) -> Standing:
    """A file whose tests were all skipped has not run."""
    if result is not None and result.failed:
        return Standing.FAILING
    if result is None or not result.passed:
        return Standing.NEVER_RUN
    return Standing.PASSED if result.fingerprint == fingerprint else Standing.STALE


class Checkout:
    """The working tree as it was when this was made. A `+` after the commit means changes that are not committed."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.commit = self._git("rev-parse", "--short=8", "HEAD").strip()
        self.commit += "+" if self._git("status", "--porcelain") else ""
        names = self._git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        self._tests: dict[str, bytes] = {}
        self._by_module: dict[str, list[str]] = defaultdict(list)
        self._pages, self._code = hashlib.sha256(), hashlib.sha256()
        for name in sorted(name for name in names if (root / name).is_file()):
            content = (root / name).read_bytes()
            if Path(name).match("test_*.py"):
                self._tests[name] = content
                self._by_module[Path(name).stem].append(name)
            else:
                digest = self._pages if name.endswith(".md") else self._code
                digest.update(name.encode() + hashlib.sha256(content).digest())

    def fingerprint(self, file: SuiteFile) -> str:
        """Changes with everything but the test files that it does not import, and the pages if it names none."""
        own = b"".join(self._tests[name] for name in sorted(self._with_imports(file.path)))
        pages = self._pages.digest() if b".md" in own else b""
        return hashlib.sha256(self._code.digest() + pages + own).hexdigest()

    def _with_imports(self, path: str) -> set[str]:
        names, unread = set(), {path} & self._tests.keys()
        while unread:
            names |= unread
            modules = {module.decode() for name in unread for module in IMPORTED_TESTS.findall(self._tests[name])}
            unread = {name for module in modules for name in self._by_module[module]} - names
        return names

    def _git(self, *words: str) -> str:
        command = ["git", *words]
        return subprocess.run(
            command, cwd=self._root, stdout=subprocess.PIPE, text=True, timeout=GIT_SECONDS, check=True
        ).stdout


class Results:
    """A directory with one record for each file, so that runs side by side need no lock.

    What ran on another platform than the default one is kept in a subdirectory, such as `SUITE=trixie`.
    """

    def __init__(self, top: Path, variables: Mapping[str, str]) -> None:
        chosen = [name for name, defaults in PLATFORM.items() if variables.get(name, "") not in ("", *defaults)]
        self.top = top
        self.directory = top / ",".join(f"{name}={quote(variables[name], safe='')}" for name in chosen)

    def read(self, file: SuiteFile) -> Result | None:
        """A record that cannot be read counts as none, so the file runs again."""
        try:
            return Result(**json.loads(self._record(file).read_text()))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def write(self, file: SuiteFile, result: Result, failures: str) -> None:
        record = self._record(file)
        record.parent.mkdir(parents=True, exist_ok=True)
        if failures:
            self.failures(file).write_text(failures, errors="replace")
        else:
            self.failures(file).unlink(missing_ok=True)
        unfinished = record.with_suffix(f".{os.getpid()}")
        unfinished.write_text(json.dumps(asdict(result)))
        unfinished.replace(record)

    def failures(self, file: SuiteFile) -> Path:
        """What the tests that failed said."""
        return self._record(file).with_suffix(".txt")

    def _record(self, file: SuiteFile) -> Path:
        return self.directory / file.suite / Path(file.path).relative_to("tests").with_suffix(".json")
