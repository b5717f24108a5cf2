"""Works out what a user's `pyproject.toml` asks to be installed, so that the demo and Swarm treat it alike.

The project is built without its dependencies, which are installed together with its requirements.txt. So an edit of the
code does not install them again, and rmqcluster itself can be left out of their list. Throughout, `lines` are the lines
of requirements.txt, and `say` prints a message for the user.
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

PYPROJECT = Path("pyproject.toml")
SOURCES = Path("src")
_ITSELF = re.compile(r"(file:)?\./?(\[.*\])?(\s|;|$)")  # a requirement like `.`, which is the project itself
_INDEX_OPTION = re.compile(r"-[if]|--(index-url|extra-index-url|no-index|find-links|trusted-host|pre)\b")
_OF_EXTRA = re.compile(r";.*\bextra\s*==")  # a dependency that only an extra needs


@dataclass(frozen=True, slots=True)
class Pyproject:
    """What a project's pyproject.toml means for its installation."""

    dependencies: Sequence[str]  # those that the file itself lists; dynamic ones are known only after a build
    not_from_index: Collection[str]  # the names of the packages that `tool.uv.sources` takes from elsewhere
    needs_build: bool
    is_in_src: bool  # some module with tasks is below `src`


def read(
    source: Path, code: Collection[Path], modules: Sequence[str], lines: Sequence[str], say: Say
) -> Pyproject | None:
    """Read the project's pyproject.toml, if it is among the deployed files in `code`.

    Returns None if the file is not among them, describes no project or rmqcluster itself, or cannot be read, which gets
    a warning. It also returns None if requirements.txt already installs the project.
    """
    if PYPROJECT not in code or any(map(_ITSELF.match, lines)):
        return None
    try:
        content = tomllib.loads(files.read_text(source / PYPROJECT))
    except (ConfigurationError, tomllib.TOMLDecodeError) as error:
        say(f"warning: {PYPROJECT} is not used: {printable(str(error))}")
        return None
    project = _table(content, "project")
    has_backend = "build-system" in content
    if not (project or has_backend) or project.get("name") == "rmqcluster":
        return None
    module_files = [(module, app_code.files_of(source, module)) for module in modules]
    in_src = [
        module
        for module, paths in module_files
        if paths and SOURCES in paths[0].parents and module.split(".")[0] != "src"
    ]
    is_importable = not in_src and all(paths for _, paths in module_files)
    declared = project.get("dependencies")
    return Pyproject(
        [str(line) for line in declared] if isinstance(declared, list) else [],
        {_name(name) for name in _table(content, "tool", "uv", "sources")},
        has_backend or not is_importable or "dependencies" in str(project.get("dynamic")),
        bool(in_src),
    )


def index_options(lines: Sequence[str]) -> list[str]:
    """Return the lines of requirements.txt that say where packages come from, which a build needs for its tools."""
    return [line for line in lines if _INDEX_OPTION.match(line)]


def metadata_of_build(pyproject: Pyproject, build: Callable[[], str], say: Say) -> str | None:
    """Build the project with `build`, and return the package metadata that it returns.

    Returns None if the project needs no build, or after a warning if the build fails. Its files are then used as they
    are.
    """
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
    """Return the project's dependencies as lines of a requirements.txt, without those of its extras.

    They come from the `metadata` of its build if there is any. rmqcluster is replaced as in `app_files.requirements`.
    A package that `tool.uv.sources` takes from elsewhere is left out, with a message.
    """
    declared = (
        pyproject.dependencies if metadata is None else HeaderParser().parsestr(metadata).get_all("Requires-Dist", [])
    )
    lines: list[str] = []
    for line in (" ".join(line.split()) for line in declared if not _OF_EXTRA.search(line)):
        # Do not fetch such a package from an index, which may have a stranger's package of that name.
        if _name(line) in pyproject.not_from_index and _name(line) != "rmqcluster":
            say(f"{printable(_name(line))} has a source that only uv knows: name it in {app_files.REQUIREMENTS}")
        elif line:
            lines += app_files.without_ours(line, tasks_extra)
    return lines


def install(
    pyproject: Pyproject | None, lines: Sequence[str], more: Sequence[str], run: Callable[[Sequence[str]], T], say: Say
) -> T:
    """Call the installer `run` with the requirements and `more`, the project's dependencies, and return its result.

    A project whose modules are not in `src` may work without its dependencies. If those fail, it gets a warning and the
    requirements alone. Raises CommandFailed for any other failure. If the requirements have hashes, `more` is not used.
    """
    # A requirements.txt with hashes must already list every package.
    if pyproject is None or not more or any("--hash" in line for line in lines):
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
    """Return the nested TOML table under these keys, or an empty one if it is missing or is not a table."""
    for key in keys:
        content = content.get(key) if isinstance(content, dict) else None
    return content if isinstance(content, dict) else {}


def _name(requirement: str) -> str:
    """Return the normalised package name in a requirement."""
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()
