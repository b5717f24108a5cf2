"""What the `pyproject.toml` of a user's project asks to be installed. The demo and Swarm decide the same.

The project is built without its dependencies, which are installed with the requirements: so an edit of the code
does not install them again, and rmqcluster is not fetched from an index.
"""

import re
import tomllib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from email.parser import HeaderParser
from pathlib import Path
from typing import Any, TypeVar

from rmqcluster.base.config import files
from rmqcluster.base.text import Say, printable
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.tasks.application import app_code, app_files

T = TypeVar("T")

PYPROJECT, SOURCES = Path("pyproject.toml"), Path("src")
_ITSELF = re.compile(r"(file:)?\./?(\[.*\])?(\s|;|$)")
_INDEX_OPTION = re.compile(r"-[if]|--(index-url|extra-index-url|no-index|find-links|trusted-host|pre)\b")
_OF_EXTRA = re.compile(r";.*\bextra\s*==")


@dataclass(frozen=True, slots=True)
class Pyproject:
    dependencies: Sequence[str]  # as far as the file itself lists them
    not_from_index: Collection[str]  # names for which uv has another source
    needs_build: bool
    is_in_src: bool


def read(
    source: Path, code: Collection[Path], modules: Sequence[str], lines: Sequence[str], say: Say
) -> Pyproject | None:
    """None if there is nothing to install, or the `lines` of requirements.txt install it."""
    if PYPROJECT not in code or any(map(_ITSELF.match, lines)):
        return None
    try:
        content = tomllib.loads(files.read_text(source / PYPROJECT))
    except (ConfigurationError, tomllib.TOMLDecodeError) as error:
        say(f"warning: {PYPROJECT} is not used: {printable(str(error))}")
        return None
    project, has_backend = _table(content, "project"), "build-system" in content
    if not (project or has_backend) or project.get("name") == "rmqcluster":
        return None
    found = [(module, app_code.files_of(source, module)) for module in modules]
    in_src = [
        module for module, paths in found if paths and SOURCES in paths[0].parents and module.split(".")[0] != "src"
    ]
    is_importable = not in_src and all(paths for _, paths in found)
    listed = project.get("dependencies")
    return Pyproject(
        [str(line) for line in listed] if isinstance(listed, list) else [],
        {_name(name) for name in _table(content, "tool", "uv", "sources")},
        has_backend or not is_importable or "dependencies" in str(project.get("dynamic")),
        bool(in_src),
    )


def index_options(lines: Sequence[str]) -> list[str]:
    """The lines of requirements.txt that say where packages are, and so where a build finds its tools."""
    return [line for line in lines if _INDEX_OPTION.match(line)]


def metadata_of_build(pyproject: Pyproject, build: Callable[[], str], say: Say) -> str | None:
    """What `build` returns; None if the project is used as it is."""
    if not pyproject.needs_build:
        return None
    try:
        return build()
    except CommandFailed as error:
        place = f"{SOURCES}/" if pyproject.is_in_src else "its directory"
        say(f"warning: the project does not build from the files that workers get, so they import it from {place}")
        say(str(error))
        return None


def dependencies(pyproject: Pyproject, metadata: str | None, say: Say, tasks_extra: Sequence[str] = ()) -> list[str]:
    """As lines of a requirements.txt; see `app_files.requirements`."""
    listed = (
        pyproject.dependencies if metadata is None else HeaderParser().parsestr(metadata).get_all("Requires-Dist", [])
    )
    lines: list[str] = []
    for line in (" ".join(line.split()) for line in listed if not _OF_EXTRA.search(line)):
        if _name(line) in pyproject.not_from_index and _name(line) != "rmqcluster":  # an index may have a stranger's
            say(f"{printable(_name(line))} has a source that only uv knows: name it in {app_files.REQUIREMENTS}")
        elif line:
            lines += app_files.without_ours(line, tasks_extra)
    return lines


def install(
    pyproject: Pyproject | None, lines: Sequence[str], more: Sequence[str], run: Callable[[Sequence[str]], T], say: Say
) -> T:
    """`run` with the requirements and the project's dependencies, `more`. Raises CommandFailed.

    Outside of `src`, a project may work without them, so their failure is only a warning.
    """
    if pyproject is None or not more or any("--hash" in line for line in lines):  # a file with hashes lists all
        return run(lines)
    try:
        return run([*lines, *more])
    except CommandFailed as error:
        if pyproject.is_in_src:
            raise
        say(f"warning: the dependencies in {PYPROJECT} cannot be installed, and are left out")
        say("\n".join(line for line in str(error).splitlines() if line.startswith("  | ")))
        return run(lines)


def _table(content: Any, *keys: str) -> dict[str, Any]:
    for key in keys:
        content = content.get(key) if isinstance(content, dict) else None
    return content if isinstance(content, dict) else {}


def _name(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()
