"""Finds a project's lock file, checks it, and turns it into requirements files that install exactly its packages.

Throughout, `lines` are the lines of requirements.txt, and `declared` are the project's direct dependencies. The images
lack the library `packaging`, so this module is imported only where it is used.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from packaging.markers import default_environment
from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_files, app_project, lock_formats
from rmqcluster.tasks.application.app_files import REQUIREMENTS, WORKER_NEEDS
from rmqcluster.tasks.application.app_project import PYPROJECT, read_toml, table
from rmqcluster.tasks.application.lock_formats import LockQuery, Package

_READERS = {"uv.lock": lock_formats.of_uv, "poetry.lock": lock_formats.of_poetry, "pylock.toml": lock_formats.of_pylock}
# For a lock file that cannot be installed directly: how to export it to one that can.
_EXPORTS = {
    "poetry.lock": f"Lock again with Poetry 2, or type:  poetry export -o {REQUIREMENTS}",
    "pdm.lock": f"Type:  pdm export --prod -o {REQUIREMENTS}",
    "Pipfile.lock": f"Type:  pipenv requirements --hash > {REQUIREMENTS}",
}
_LOGIN = re.compile(r"(?<=://)[^\s/@]+@")


def query(source: Path, lines: Sequence[str], environment: Mapping[str, str]) -> LockQuery:
    """Return what to select from a lock file. `environment` has the marker values that differ from this Python's."""
    own = {name: str(value) for name, value in default_environment().items()}
    return LockQuery(source, app_project.extras(lines), own | dict(environment))


def find(source: Path, lines: Sequence[str]) -> Path | None:
    """Return the lock file to install from, or None if there is none, or requirements.txt is its export.

    Raises ConfigurationError if there are several, or if one can be neither installed nor replaced by an export.
    """
    present = [source / name for name in app_files.LOCKS if os.path.lexists(source / name)]
    # A pylock.toml beside another lock file is an export of that one.
    originals = [file for file in present if file.name != "pylock.toml"]
    if len(originals) > 1:
        names = " and ".join(file.name for file in originals)
        raise ConfigurationError(f"{_shown(source)} has {names}. Delete the lock file that you no longer use")
    if readable := next(filter(_is_readable, present), None):
        return readable
    for file in originals:
        _check_export(file, lines)
    return None if originals else _of_workspace(source)


def _is_readable(file: Path) -> bool:
    if file.name == "poetry.lock":  # Poetry 1 does not record which packages are only for development.
        return table(read_toml(file), "metadata").get("lock-version") not in ("1.0", "1.1", "2.0")
    return file.name in _READERS


def _of_workspace(source: Path) -> Path | None:
    """Return the lock file of the uv workspace above `source`, if the project is one of its members."""
    for file in (place / "uv.lock" for place in source.resolve().parents):
        with suppress(KeyError, TypeError):
            if os.access(file, os.R_OK) and lock_formats.uv_project(file, read_toml(file), source):
                return file
    return None


def _check_export(file: Path, lines: Sequence[str]) -> None:
    """Raise ConfigurationError unless requirements.txt pins its packages to versions that this lock file has."""
    text = files.read_text(file, app_project.TOML_BYTES_MAX)
    # Pipfile.lock is JSON, and the others are TOML.
    entries = re.findall(r'^name = "(.+)"\nversion = "(.+)"', text, re.M)
    entries += re.findall(r'"([\w.-]+)": \{[^{}]*"version": "==([^"]+)"', text)
    locked = {(canonicalize_name(name), version) for name, version in entries}
    pins = {(package.name, package.version) for package in _pinned(lines) if not package.location}
    if not pins or not pins <= locked:
        problem = f"and {REQUIREMENTS} has other versions" if pins else "so the workers would get untested versions"
        raise ConfigurationError(f"{_shown(file)} cannot be installed directly, {problem}. {_EXPORTS[file.name]}")


def _pinned(lines: Sequence[str]) -> Iterator[Package]:
    """Yield the named requirements as packages. One that is not pinned has no version."""
    for requirement in _parsed(lines):
        version = next((one.version for one in requirement.specifier if one.operator in ("==", "===")), "")
        yield Package(canonicalize_name(requirement.name), version, location=requirement.url or "")


def _parsed(lines: Iterable[str]) -> Iterator[Requirement]:
    """Yield the requirements that have a package's name, apart from rmqcluster. Options and paths have none."""
    for line in lines:
        with suppress(InvalidRequirement):
            requirement = Requirement(line.partition(" --")[0])
            if requirement.name != "rmqcluster" and not requirement.name.endswith((".whl", ".zip", ".gz")):
                yield requirement


def check_pins(lines: Sequence[str], declared: Sequence[str], wanted: LockQuery) -> None:
    """Raise ConfigurationError unless a requirements.txt with hashes, which has to be complete, has all `declared`."""
    applying = [str(one) for one in _parsed(lines) if wanted.applies(str(one.marker or ""))]
    # A line with the path of a wheel names its package too.
    wheels = [name for line in lines for name in re.findall(r"([\w.]+)-[^/\s]+\.whl\b", line)]
    for unmet in _unmet(declared, _pinned([*wheels, *applying]), wanted):
        raise lock_formats.out_of_date(wanted.source / REQUIREMENTS, f"{PYPROJECT} requires {unmet}")


def _unmet(requirements: Iterable[str], packages: Iterable[Package], wanted: LockQuery) -> Iterator[str]:
    """Yield each of the requirements that applies to the workers, and that the packages do not satisfy."""
    versions = {package.name: package.version for package in packages}
    for one in _parsed(requirements):
        version = versions.get(canonicalize_name(one.name))
        is_met = version is not None and (not version or one.specifier.contains(version, prereleases=True))
        if not is_met and wanted.applies(str(one.marker or "")):
            yield f"{one.name}{one.specifier}"


def lists(file: Path, lines: Sequence[str], declared: Sequence[str], wanted: LockQuery) -> list[list[str]]:
    """Return the lines of requirements files that, installed without dependencies, give the locked packages.

    Of `lines`, the options for indexes are kept. Raises ConfigurationError if the lock file is damaged or out of date,
    or if the workers cannot use it.
    """
    try:
        locked = list(_READERS[file.name](file, read_toml(file), wanted))
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ConfigurationError(
            f"{_shown(file)} is damaged, or newer than this rmqcluster ({_shown(repr(error))}). Lock again, or deploy "
            f"a directory that has its export as {REQUIREMENTS} instead"
        ) from None
    packages = [package for package in locked if package.name != "rmqcluster"]
    # The other formats record what they were made from, which their readers have checked.
    for unmet in _unmet(declared if file.name == "pylock.toml" else (), packages, wanted):
        raise lock_formats.out_of_date(file, f"{PYPROJECT} requires {unmet}")
    for unmet in _unmet(lines, packages, wanted):
        raise ConfigurationError(
            f"{REQUIREMENTS} asks for {_shown(unmet)}, which is not among the main dependencies in {_shown(file)}. "
            f"Workers get only those. Add it to them and lock again, or remove it from {REQUIREMENTS}"
        )
    for package in packages:
        _check_usable(file, package, wanted)
    return _grouped(packages, app_project.index_options(lines), _logins(wanted.source, file, lines))


def _check_usable(file: Path, package: Package, wanted: LockQuery) -> None:
    """Raise ConfigurationError if the worker cannot run on a package, or it is outside the deployed directory."""
    needs = [need for need in WORKER_NEEDS if Requirement(need).name == package.name]
    for need in _unmet(needs, [package], wanted):
        raise ConfigurationError(
            f"{_shown(file)} has {package.name} {_shown(package.version)}, but the worker that imports your code needs "
            f"{need}. Add that to the project's dependencies, and lock again"
        )
    if any(place.startswith("./..") for place in (package.location, *package.links)):
        raise ConfigurationError(
            f"{_shown(file)} takes {_shown(package.name)} from outside {_shown(wanted.source)}. Move it into that "
            "directory, or deploy a project above both with --from"
        )


def _grouped(packages: Iterable[Package], options: Sequence[str], logins: Mapping[str, str]) -> list[list[str]]:
    """Return a requirements file for each index, with the packages that have no hashes apart, as pip demands."""
    groups: dict[tuple[str, bool], list[Package]] = defaultdict(list)
    for package in sorted(packages, key=lambda package: package.name):
        groups[package.index, bool(package.hashes)].append(package)
    requirement_lists = []
    for (index, has_hashes), members in groups.items():
        lines = list(options)
        if index:
            # Without hashes, a stranger's package of the same name and version on PyPI could be taken instead.
            option = "--extra-index-url" if has_hashes else "--index-url"
            lines = [line for line in lines if has_hashes or not line.startswith("--extra-index-url")]
            lines.append(f"{option} {logins.get(index.rstrip('/'), index)}")
        lines += dict.fromkeys(f"--find-links {link}" for package in members for link in package.links)
        requirement_lists.append([*lines, *map(_line, members)])
    return requirement_lists


def _line(package: Package) -> str:
    if "://" in package.location:
        requirement = f"{package.name} @ {package.location}"
    else:
        requirement = package.location or f"{package.name}=={package.version}"
    return " ".join([requirement, *(f"--hash={digest}" for digest in package.hashes)])


def _logins(source: Path, lock: Path, lines: Sequence[str]) -> dict[str, str]:
    """Return the URLs of indexes with their logins, by the URL without one, as lock files have it.

    A login comes from the variables of uv or Poetry, from pyproject.toml, or from requirements.txt.
    """
    urls = [url for line in app_project.index_options(lines) for url in re.findall(r"https?://\S+", line)]
    for pyproject in (place / PYPROJECT for place in (lock.parent, source) if (place / PYPROJECT).exists()):
        for index in app_project.indexes(read_toml(pyproject)):
            urls.append(url := str(index["url"]))
            name = re.sub(r"\W", "_", str(index.get("name"))).upper()
            for prefix in (f"UV_INDEX_{name}", f"POETRY_HTTP_BASIC_{name}"):
                user, password = (
                    quote(os.environ.get(f"{prefix}_{part}", ""), "") for part in ("USERNAME", "PASSWORD")
                )
                if user or password:
                    urls.append(_LOGIN.sub("", url).replace("://", f"://{user}:{password}@", 1))
    return {_LOGIN.sub("", url).rstrip("/"): url for url in urls if _LOGIN.search(url)}


def _shown(text: object) -> str:
    return printable(str(text), 400)
