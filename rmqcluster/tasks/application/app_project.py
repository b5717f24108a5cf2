"""Works out what a user's `pyproject.toml` asks to be installed, so that the demo and Swarm treat it alike.

The project is built without its dependencies, which are installed together with its requirements.txt. So an edit of the
code does not install them again, and rmqcluster itself can be left out of their list. Throughout, `lines` are the lines
of requirements.txt, and `say` prints a message for the user.
"""

import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from email.parser import HeaderParser
from pathlib import Path
from typing import Any

from rmqcluster.base.config import files
from rmqcluster.base.text import Say, printable
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.tasks.application import app_code, app_files

PYPROJECT = Path("pyproject.toml")
SOURCES = Path("src")
TOML_BYTES_MAX = 64 * files.MIB  # a lock file lists every wheel of every package
_ITSELF = re.compile(
    r"(file:)?\./?(?:\[(?P<extras>.*?)\])?(\s|;|$)"
)  # a requirement like `.`, which is the project itself
_INDEX_OPTION = re.compile(r"-[if]|--(index-url|extra-index-url|no-index|find-links|trusted-host|pre)\b")
_OF_EXTRA = re.compile(r";.*\bextra\s*==")  # a dependency that only an extra needs


@dataclass(frozen=True, slots=True)
class Pyproject:
    """What a project's pyproject.toml means for its installation."""

    dependencies: Sequence[str]  # those that the file itself lists; dynamic ones are known only after a build
    is_complete: bool  # the dependencies are known without a build
    sources: Mapping[str, Any]  # what `tool.uv.sources` takes from elsewhere than PyPI, by the package's name
    has_indexes: bool  # it names indexes for uv or Poetry
    needs_build: bool
    is_in_src: bool  # some module with tasks is below `src`


def read(source: Path, modules: Sequence[str], lines: Sequence[str], *, is_locked: bool = False) -> Pyproject | None:
    """Read the project's pyproject.toml. Raises ConfigurationError if it cannot be read.

    Returns None if there is none, or it describes no project or rmqcluster itself. It also returns None if
    requirements.txt already installs the project, unless a lock file takes that file's place.
    """
    is_required = any(map(_ITSELF.match, lines))
    if not (source / PYPROJECT).exists() or (is_required and not is_locked):
        return None
    content = read_toml(source / PYPROJECT)
    project = table(content, "project")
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
    is_dynamic = "dependencies" in project.get("dynamic", ())
    is_package = table(content, "tool", "poetry").get("package-mode", True)
    # Poetry's own table has a syntax that pip does not read.
    only_for_poetry = declared is None and table(content, "tool", "poetry", "dependencies").keys() - {"python"}
    is_listed_elsewhere = is_locked or any(not line.startswith("-") for line in lines)
    if only_for_poetry and not is_package and not is_listed_elsewhere:
        raise ConfigurationError(f"the dependencies in {PYPROJECT} are not locked. Type:  poetry lock")
    return Pyproject(
        [str(line) for line in declared] if isinstance(declared, list) else [],
        is_listed_elsewhere or not (is_dynamic or only_for_poetry or (not project and _has_setup(source))),
        {_name(name): origin for name, origin in table(content, "tool", "uv", "sources").items()},
        bool(indexes(content)),
        is_package and (has_backend or is_required or not is_importable or is_dynamic),
        bool(in_src),
    )


def _has_setup(source: Path) -> bool:
    return (source / "setup.py").exists() or (source / "setup.cfg").exists()


def read_toml(file: Path) -> dict[str, Any]:
    """Return the content of a TOML file. Raises ConfigurationError."""
    try:
        return tomllib.loads(files.read_text(file, TOML_BYTES_MAX))
    except tomllib.TOMLDecodeError as error:
        raise ConfigurationError(printable(f"{file} is not valid TOML; correct it: {error}", 600)) from None


def indexes(content: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the package indexes that a pyproject.toml names for uv or Poetry. Each has a `url`."""
    uv = table(content, "tool", "uv")
    urls = [uv.get("index-url"), *uv.get("extra-index-url", ())]
    named = [*uv.get("index", ()), *table(content, "tool", "poetry").get("source", ())]
    return [index for index in (*named, *({"url": url} for url in urls)) if table(index).get("url")]


def extras(lines: Sequence[str]) -> list[str]:
    """Return the project's extras that requirements.txt asks for, with a line like `.[fast]`."""
    listed = ",".join(match["extras"] or "" for match in map(_ITSELF.match, lines) if match)
    return [_name(extra) for extra in listed.replace(",", " ").split()]


def index_options(lines: Sequence[str]) -> list[str]:
    """Return the lines of requirements.txt that say where packages come from, which a build needs for its tools."""
    return [line for line in lines if _INDEX_OPTION.match(line)]


def metadata_of_build(pyproject: Pyproject, build: Callable[[], str], say: Say) -> str | None:
    """Build the project with `build`, and return the package metadata that it returns.

    Returns None if the project needs no build, or after a warning if the build fails. Its files are then used as they
    are. Raises CommandFailed instead if only the build can tell the project's dependencies.
    """
    if not pyproject.needs_build:
        return None
    try:
        return build()
    except CommandFailed as error:
        if not pyproject.is_complete:
            raise CommandFailed(
                f"the project does not build from the files that workers get, so its dependencies are unknown. Correct "
                f"the build, or give them in a lock file or in {app_files.REQUIREMENTS}.\n{error}"
            ) from None
        place = f"{SOURCES}/" if pyproject.is_in_src else "its directory"
        say(f"warning: the project does not build from the files that workers get, so they import it from {place}")
        say(str(error))
        return None


def dependencies(pyproject: Pyproject, metadata: str | None) -> list[str]:
    """Return the project's dependencies as lines of a requirements.txt, without those of its extras.

    They come from the `metadata` of its build if there is any.
    """
    declared = (
        pyproject.dependencies if metadata is None else HeaderParser().parsestr(metadata).get_all("Requires-Dist", [])
    )
    return [" ".join(line.split()) for line in declared if line.strip() and not _OF_EXTRA.search(line)]


def for_pip(pyproject: Pyproject, declared: Sequence[str], lines: Sequence[str]) -> list[str]:
    """Return those of the `declared` dependencies that pip is to find by their names, as nothing is locked.

    Raises ConfigurationError if the project takes a package from a place of which requirements.txt does not tell pip.
    PyPI may have a stranger's package of that name.
    """
    advice = f"Lock the project with its tool, or name that in {app_files.REQUIREMENTS}"
    if declared and pyproject.has_indexes and not index_options(lines):
        raise ConfigurationError(f"{PYPROJECT} names a package index that pip does not know. {advice}")
    elsewhere = {_name(line) for line in declared if _name(line) in pyproject.sources} - {"rmqcluster"}
    for name in sorted(elsewhere):
        origin = table(pyproject.sources[name])
        places = [str(origin[key]).removeprefix("./") for key in ("path", "git", "url") if key in origin]
        names = {_name(line.rpartition("/")[2]) for line in lines} | set(map(_name, lines))
        is_named = any(
            re.fullmatch(rf"{re.escape(name)}(-\d.*)?", other) for other in names
        )  # a wheel has a version too
        if not is_named and not any(place in line for place in places for line in lines):
            raise ConfigurationError(f"{printable(name)} has a source that only uv knows. {advice}")
    return [line for line in declared if _name(line) not in elsewhere]


def table(content: Any, *keys: str) -> dict[str, Any]:
    """Return the nested TOML table under these keys, or an empty one if it is missing or is not a table."""
    for key in keys:
        content = content.get(key) if isinstance(content, dict) else None
    return content if isinstance(content, dict) else {}


def _name(requirement: str) -> str:
    """Return the normalised package name in a requirement."""
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()
