"""Tells which paths git ignores.

Git itself is asked where it can be, because only it knows which files are tracked although they match a pattern.
Elsewhere, as in an unpacked archive or on a host without git, the pattern files are read here. The library `pathspec`
cannot do that: its exception for a directory, such as `!data`, also brings back the ignored files inside it.
"""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.process import programs
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import dockerignore

GIT_SECONDS = 120.0
# Git sets these for its hooks. They would point it at the hook's repository, whichever directory it is asked about.
_OF_HOOKS = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR")


class GitIgnore:
    """Git's view of the project in the resolved directory `top`, and of the places to which its links lead."""

    def __init__(self, top: Path) -> None:
        self._top = top
        self._root_of = cache(_root_of)
        self._rules_of = cache(_rules_of)

    def ignores(self, path: Path) -> bool:
        """Tell whether git ignores an absolute path, whose parent is resolved. Raises ConfigurationError."""
        root = self._root_of(path.parent)
        # A repository that ignores the whole project, such as one for a home directory, says nothing about its parts.
        if root in self._top.parents and self._top in path.parents and self._rules_of(root)(self._top):
            root = self._top
        return self._rules_of(root)(path)

    def is_in_work_tree(self, path: Path) -> bool:
        """Tell whether a resolved path is in the work tree of a repository that has the project."""
        root = self._root_of(self._top)
        return os.path.lexists(root / ".git") and root in path.parents and not self._rules_of(root)(self._top)


def _root_of(directory: Path) -> Path:
    """Return the top of the work tree that has this directory, or else that of the file system."""
    places = (directory, *directory.parents)
    return next((place for place in places if os.path.lexists(place / ".git")), places[-1])


def _rules_of(root: Path) -> Callable[[Path], bool]:
    """Return a function that tells whether a path below `root` is ignored."""
    arguments = ("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    listed = _git(root, *arguments) if os.path.lexists(root / ".git") else None
    if listed is None:
        return _Patterns(root).ignores
    names = [Path(name) for name in listed.split("\0") if name]
    kept = {root / path for path in {*names, *(parent for name in names for parent in name.parents)}}
    return partial(_is_missing_from, kept)


def _is_missing_from(kept: set[Path], path: Path) -> bool:
    """Tell whether git has passed over the path. It lists no empty directory, but does not ignore one."""
    with suppress(OSError):
        if path not in kept and not path.is_symlink() and not any(path.iterdir()):
            return False
    return path not in kept


def _git(directory: Path, *arguments: str) -> str | None:
    """Return git's output, or None if git is missing or fails, as it does in another user's repository."""
    environment = {name: value for name, value in os.environ.items() if name not in _OF_HOOKS}
    try:
        result = programs.run(["git", *arguments], GIT_SECONDS, env=environment, cwd=directory)
    except OSError:
        return None
    return None if result.code else os.fsdecode(result.stdout)


@dataclass(frozen=True, slots=True)
class _Pattern:
    expression: re.Pattern[str]  # matches a path relative to the pattern's directory, but nothing below that path
    is_exception: bool
    needs_directory: bool


class _Patterns:
    """The pattern files that apply below `root`: each directory's, the repository's and the user's."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._read = cache(_read)
        self.ignores = cache(self._ignores)
        default = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "git/ignore")  # noqa: PTH111
        configured = (_git(root, "config", "--path", "core.excludesFile") or "").strip()
        self._shared_files = [root / ".git/info/exclude", root / (configured or default)]

    def _ignores(self, path: Path) -> bool:
        """Tell whether the path or one of its parents is ignored. The nearest file with a matching pattern decides."""
        if path == self._root:
            return False
        if self.ignores(path.parent):
            return True
        nested = [(place, place / ".gitignore") for place in path.parents if place.is_relative_to(self._root)]
        is_directory = os.path.isdir(path) and not path.is_symlink()  # noqa: PTH112 - pathlib's can raise
        for place, file in (*nested, *((self._root, file) for file in self._shared_files)):
            relative = str(path.relative_to(place))
            for pattern in reversed(self._read(file)):
                if (is_directory or not pattern.needs_directory) and pattern.expression.fullmatch(relative):
                    return not pattern.is_exception
        return False


def _read(file: Path) -> list[_Pattern]:
    """Return the patterns in a file, or none if there is no such file. Raises ConfigurationError."""
    if not os.path.isfile(file):  # noqa: PTH113 - pathlib's can raise
        return []
    text = os.fsdecode(files.read_bytes(file)).removeprefix("\ufeff").replace("\r\n", "\n")  # Git takes any bytes.
    if "[[:" in text:
        advice = "Write the range out, or deploy from a repository on a host with git"
        raise ConfigurationError(f"{printable(str(file), 400)} has a class like [[:digit:]]. {advice}")
    patterns = []
    for line in (re.sub(r"(?<!\\) +$", "", line) for line in text.split("\n") if not line.startswith("#")):
        with suppress(ValueError, re.error):  # Git skips an empty or incomplete pattern too.
            patterns.append(_pattern(line))
    return patterns


def _pattern(line: str) -> _Pattern:
    """Parse a line, by rewriting it as Docker would spell it. Raises ValueError or re.error."""
    text = line.removeprefix("!").removesuffix("/").replace("[!", "[^")
    # Two stars cross directories only if they are a whole part of the path.
    parts = [part if part == "**" else re.sub(r"\*+", "*", part) for part in text.split("/")]
    glob = "/".join(parts).removeprefix("/")
    any_directory = "" if "/" in text else "(?:.*/)?"
    expression = re.compile(any_directory + dockerignore.translate(glob), re.DOTALL)
    return _Pattern(expression, line.startswith("!"), line.endswith("/"))
