"""How each test last did, and whether that still says something about the code as it is now."""

import fcntl
import hashlib
import json
import re
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import IO
from urllib.parse import quote

from tests.suites.catalog import path_of

VARIABLE = "TEST_RESULTS"
DEFAULT_DIRECTORY = ".test-results"
VERSION_FILE = "rmqcluster/__init__.py"
GIT_SECONDS = 60.0
# The variables that choose what the tests run on, each with the values that mean its default.
PLATFORM = {"RABBITMQ": ("auto", "newest"), "SUITE": ("sid",), "ENGINE": (), "VERSIONS": ()}
# Files that few tests read, by their suffix. They count only for a test file that holds this text.
READ_BY_FEW = {".md": b".md", ".patch": b"past_faults"}


class Standing(StrEnum):
    PASSED = "passed"
    STALE = "stale"
    FAILING = "failing"
    SKIPPED = "skipped"
    NEVER_RUN = "never run"


@dataclass(frozen=True, slots=True)
class Result:
    outcome: str  # the Standing that it had then
    commit: str
    fingerprint: str
    seconds: float
    process_began: float  # from then until `ended`, the wall time includes collecting and building images
    ended: float
    reason: str = ""


def standing(result: Result | None, fingerprint: str) -> Standing:
    if result is None:
        return Standing.NEVER_RUN
    if result.outcome == Standing.PASSED and result.fingerprint != fingerprint:
        return Standing.STALE
    return Standing(result.outcome)


def wall_seconds(results: Iterable[Result]) -> float:
    """Without the pauses between runs. What ran side by side counts once."""
    seconds, counted_until = 0.0, 0.0
    for began, ended in sorted((result.process_began, result.ended) for result in results):
        seconds += max(0.0, ended - max(began, counted_until))
        counted_until = max(counted_until, ended)
    return seconds


class Checkout:
    """The working tree as it was when this was made. A `+` after the commit means changes that are not committed."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.commit = self._git("rev-parse", "--short=8", "HEAD").strip()
        self.commit += "+" if self._git("status", "--porcelain") else ""
        names = self._git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        self._tests: dict[str, bytes] = {}
        self._code, self._read_by_few = hashlib.sha256(), {suffix: hashlib.sha256() for suffix in READ_BY_FEW}
        self._fingerprints: dict[str, str] = {}
        self._of_this_release: dict[str, bool] = {}
        for name in sorted(name for name in names if (root / name).is_file()):
            content = (root / name).read_bytes()
            if Path(name).match("test_*.py"):
                self._tests[name] = content
            else:
                digest = self._read_by_few.get(Path(name).suffix, self._code)
                digest.update(name.encode() + hashlib.sha256(content).digest())

    def fingerprint(self, path: str) -> str:
        """Changes with everything but the other test files, and what this one does not read."""
        if path not in self._fingerprints:
            own = self._tests.get(path, b"")
            read = b"".join(self._read_by_few[suffix].digest() for suffix, sign in READ_BY_FEW.items() if sign in own)
            self._fingerprints[path] = hashlib.sha256(self._code.digest() + read + own).hexdigest()[:20]
        return self._fingerprints[path]

    def is_of_this_release(self, commit: str) -> bool:
        """Whether it is this commit or an ancestor, with the version of now. One with a `+` is neither."""
        if commit not in self._of_this_release:
            self._of_this_release[commit] = self._descends_from(commit) and self._has_same_version(commit)
        return self._of_this_release[commit]

    def _descends_from(self, commit: str) -> bool:
        return bool(commit) and any(ancestor.startswith(commit) for ancestor in self._git("rev-list", "HEAD").split())

    def _has_same_version(self, commit: str) -> bool:
        changes = self._git("diff", "--no-ext-diff", "--name-only", "-G^__version__", commit, "--", VERSION_FILE)
        return not changes

    def _git(self, *words: str) -> str:
        command = ["git", *words]
        return subprocess.run(
            command, cwd=self._root, stdout=subprocess.PIPE, text=True, timeout=GIT_SECONDS, check=True
        ).stdout


class Results:
    """A directory with one record for each test file. Each result adds a line, and the last about a test holds.
    The last pass of a test is kept too.

    What ran on another platform than the default one is kept in a subdirectory, such as `SUITE=trixie`.
    """

    def __init__(self, top: Path, variables: Mapping[str, str]) -> None:
        chosen = [name for name, defaults in PLATFORM.items() if variables.get(name, "") not in ("", *defaults)]
        self.top = top
        self.directory = top / ",".join(f"{name}={quote(variables[name], safe='')}" for name in chosen)
        self._compacted: set[Path] = set()

    def read(self, path: str) -> dict[str, Result]:
        """The last results of the tests of one file, by their ids."""
        return dict(self._history(path))

    def last_passes(self, path: str) -> dict[str, Result]:
        return _last_passes(self._history(path))

    def _history(self, path: str) -> list[tuple[str, Result]]:
        try:
            with self._record(path).open() as record:
                fcntl.flock(record, fcntl.LOCK_SH)
                return _parse(record)
        except FileNotFoundError:
            return []

    def write(self, test_id: str, result: Result, failure: str = "") -> None:
        path = self._record(path_of(test_id))
        path.parent.mkdir(parents=True, exist_ok=True)
        if failure:
            self.failure(test_id).write_text(failure, errors="replace")
        else:
            self.failure(test_id).unlink(missing_ok=True)
        with path.open("a+") as record:
            fcntl.flock(record, fcntl.LOCK_EX)  # two lanes can run tests of one file
            if path not in self._compacted:
                self._compacted.add(path)
                record.seek(0)
                history = _parse(record)
                kept = dict.fromkeys([*_last_passes(history).items(), *dict(history).items()])
                record.truncate(0)
                record.writelines(_line(*row) for row in kept)
            record.write(_line(test_id, result))

    def failure(self, test_id: str) -> Path:
        """What the test said when it failed. The digest tells parameters apart that a file name cannot hold."""
        name = re.sub(r"\W+", "-", test_id.partition("::")[2], flags=re.ASCII)[:80].strip("-")
        digest = hashlib.sha256(test_id.encode()).hexdigest()[:8]
        return self._record(path_of(test_id)).with_suffix(f".{name}.{digest}.txt")

    def _record(self, path: str) -> Path:
        return self.directory / Path(path.removeprefix("tests/")).with_suffix(".jsonl")


def _line(test_id: str, result: Result) -> str:
    return json.dumps([test_id, asdict(result)]) + "\n"


def _last_passes(history: Iterable[tuple[str, Result]]) -> dict[str, Result]:
    return {test_id: result for test_id, result in history if result.outcome == Standing.PASSED}


def _parse(record: IO[str]) -> list[tuple[str, Result]]:
    """A line that cannot be read, as after a power cut, counts as none."""
    history = []
    for line in record:
        with suppress(ValueError, TypeError):
            test_id, fields = json.loads(line)
            if isinstance(test_id, str):
                history.append((test_id, Result(**fields)))
    return history
