"""Reads the lock files of uv and Poetry, and pylock.toml, and selects the packages that the workers need.

Those are the project's dependencies on the workers' platform, without its groups for development. The tools that wrote
the files are not run, because a host that deploys need not have them. A reader raises ConfigurationError for a lock
file that does not apply, and KeyError, TypeError, AttributeError or ValueError for a damaged one.
"""

import hashlib
import json
import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.utils import canonicalize_name

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application.app_project import PYPROJECT, read_toml, table

Toml = Mapping[str, Any]
# A package from here is left to pip's own choice of index, so that the user's mirror applies.
DEFAULT_INDEX_HOSTS = ("pypi.org", "pypi.python.org", "files.pythonhosted.org")
_UV_DIRECTORIES = ("editable", "directory", "virtual")


@dataclass(frozen=True, slots=True)
class Package:
    """A locked package. With neither `location` nor `index`, it comes from the installer's usual index."""

    name: str
    version: str  # a package with a `location` may have none
    hashes: Sequence[str] = ()  # like sha256:…, of all its files
    location: str = ""  # the URL or path of its archive, repository or directory
    index: str = ""
    links: Sequence[str] = ()  # where its files are, outside an index


@dataclass(frozen=True, slots=True)
class LockQuery:
    """What to select from a lock file: the dependencies of the project in `source`, with these extras."""

    source: Path
    extras: Collection[str]
    environment: Mapping[str, str]  # the workers' values for environment markers

    def applies(self, marker: str | None) -> bool:
        """Tell whether an environment marker is true for the workers, with one of the extras or with none."""
        extras = self.extras or [""]
        return not marker or any(Marker(marker).evaluate({**self.environment, "extra": extra}) for extra in extras)


def of_uv(file: Path, lock: Toml, query: LockQuery) -> Iterator[Package]:
    """Yield the packages of a uv.lock, by following the dependencies from the project."""
    if lock["version"] != 1:
        raise ValueError(f"version {lock['version']}")
    if query.extras and lock.get("conflicts"):
        raise ConfigurationError(f"{_shown(file)} has conflicting extras. Deploy without an extra, or from its export")
    _check_platform(file, lock.get("requires-python"), lock.get("supported-markers"), query)
    entries = lock.get("package", [])
    project = uv_project(file, lock, query.source)
    if project is None:
        raise ConfigurationError(f"{_shown(file)} locks no project in that directory. Deploy one of its members")
    if unknown := set(query.extras) - {*project.get("optional-dependencies", ())}:
        raise out_of_date(file, f"it has no extra {min(unknown)}")
    reached: dict[str, Toml] = {}
    followed = set()
    pending = [(project, extra) for extra in ("", *query.extras)]
    while pending:
        entry, extra = pending.pop()
        if (entry["name"], extra) in followed:
            continue
        followed.add((entry["name"], extra))
        reached[entry["name"]] = entry
        edges = entry.get("optional-dependencies", {}).get(extra, []) if extra else entry.get("dependencies", [])
        for edge in (edge for edge in edges if query.applies(edge.get("marker"))):
            keys = edge.keys() & {"name", "version", "source"}
            [target] = [other for other in entries if all(other.get(key) == edge[key] for key in keys)]
            pending += [(target, extra) for extra in ("", *edge.get("extra", ()))]
    for entry in reached.values():
        if (directory := _uv_directory(file, entry)) and entry["name"] != "rmqcluster":
            _check_uv_is_current(file, entry, directory)
        if entry is not project and "virtual" not in entry["source"]:
            yield _uv_package(file, entry, query)


def uv_project(file: Path, lock: Toml, source: Path) -> Toml | None:
    """Return the entry of a uv.lock for the project in `source`, or None if it has none."""
    return next((entry for entry in lock.get("package", []) if _uv_directory(file, entry) == source.resolve()), None)


def _uv_directory(file: Path, entry: Toml) -> Path | None:
    paths = (entry["source"][kind] for kind in _UV_DIRECTORIES if kind in entry["source"])
    return next(((file.parent / path).resolve() for path in paths), None)


def _check_uv_is_current(file: Path, entry: Toml, directory: Path) -> None:
    """Raise ConfigurationError unless a local project still declares what uv has recorded for it."""
    pyproject = read_toml(directory / PYPROJECT) if (directory / PYPROJECT).exists() else {}
    project = table(pyproject, "project")
    if not project or "dependencies" in project.get("dynamic", ()):
        return
    recorded = [
        one for one in table(entry, "metadata").get("requires-dist", []) if "extra" not in one.get("marker", "")
    ]
    # For a package that is not from an index, uv records the place instead of the versions.
    placed = {one["name"] for one in recorded if one.keys() & {"git", "url", "path", *_UV_DIRECTORIES}}

    def summary(name: str, extras: Iterable[str], versions: SpecifierSet) -> tuple[str, object, object]:
        return name, frozenset(map(canonicalize_name, extras)), None if name in placed else versions

    declared = [Requirement(line) for line in project.get("dependencies", [])]
    before = {summary(one["name"], one.get("extras", ()), SpecifierSet(one.get("specifier", ""))) for one in recorded}
    now = {summary(canonicalize_name(one.name), one.extras, one.specifier) for one in declared}
    changed = {name for name, _, _ in before ^ now}
    for name, origin in table(pyproject, "tool", "uv", "sources").items():
        repositories = [one.get("git", "") for one in recorded if one["name"] == canonicalize_name(name)]
        revisions = [origin[key] for key in ("rev", "tag", "branch") if key in origin]
        if repositories and any(
            f"={revision}&" not in unquote("&".join([*repositories, ""])) for revision in revisions
        ):
            changed.add(name)
    if changed:
        raise out_of_date(file, f"{directory / PYPROJECT} has changed for {', '.join(sorted(changed))}")


def _uv_package(file: Path, entry: Toml, query: LockQuery) -> Package:
    origin = entry["source"]
    archives = [*entry.get("wheels", ()), entry.get("sdist", {})]
    package = Package(entry["name"], entry.get("version", ""), [one["hash"] for one in archives if "hash" in one])
    if registry := origin.get("registry"):
        if "://" in registry:
            return replace(package, index=_unless_pypi(registry))
        return replace(package, links=[_local(file, registry, query)])
    if "git" in origin:
        url = urlsplit(origin["git"])
        [subdirectory] = parse_qs(url.query).get("subdirectory", [""])
        repository = url._replace(query="", fragment="").geturl()
        return replace(package, location=_url(f"git+{repository}@{url.fragment}", subdirectory))
    if "url" in origin:
        return replace(package, location=_url(origin["url"], origin.get("subdirectory")))
    [path] = origin.values()
    return replace(package, location=_local(file, path, query))


def of_poetry(file: Path, lock: Toml, query: LockQuery) -> Iterator[Package]:
    """Yield the packages of the main group in a poetry.lock of Poetry 2."""
    if not lock["metadata"]["lock-version"].startswith("2."):
        raise ValueError(f"version {lock['metadata']['lock-version']}")
    pyproject = read_toml(query.source / PYPROJECT)
    # Poetry counts the dependency groups only from 2.3 on.
    without_groups = {**pyproject, "dependency-groups": None}
    if lock["metadata"]["content-hash"] not in map(_poetry_hash, (pyproject, without_groups)):
        raise out_of_date(file, f"{PYPROJECT} has changed")
    python = re.sub(r"^\^3", "<4,>=3", re.sub(r"^~(3\.\d+)$", r"==\1.*", lock["metadata"]["python-versions"]))
    _check_platform(file, python, None, query)
    for entry in lock.get("package", []):
        markers = entry.get("markers")
        if "main" in entry["groups"] and query.applies(markers.get("main") if table(markers) else markers):
            yield _poetry_package(file, entry, query)


def _poetry_hash(pyproject: Toml) -> str:
    """Return the hash by which Poetry recognises the pyproject.toml that a lock file was made for."""
    project_keys = ("requires-python", "dependencies", "optional-dependencies")
    original_keys = ("dependencies", "source", "extras", "dev-dependencies")
    project = {key: value for key, value in table(pyproject, "project").items() if key in project_keys}
    own = {key: value for key, value in table(pyproject, "tool", "poetry").items() if key in (*original_keys, "group")}
    sections = {"project": project, "dependency-groups": pyproject.get("dependency-groups")}
    standard = {name: section for name, section in sections.items() if section}
    hashed = {**standard, "tool": {"poetry": own}} if standard else dict.fromkeys(original_keys) | own
    return hashlib.sha256(json.dumps(hashed, sort_keys=True).encode()).hexdigest()


def _poetry_package(file: Path, entry: Toml, query: LockQuery) -> Package:
    package = Package(canonicalize_name(entry["name"]), entry["version"], [one["hash"] for one in entry["files"]])
    origin = entry.get("source", {})
    match origin.get("type"):
        case None:
            return package
        case "legacy":
            return replace(package, index=_unless_pypi(origin["url"]))
        case "git":
            repository = re.sub(r"^([\w.-]+@[\w.-]+):", r"ssh://\1/", origin["url"])
            url = f"git+{repository}@{origin['resolved_reference']}"
            return replace(package, location=_url(url, origin.get("subdirectory")))
        case "url":
            return replace(package, location=_url(origin["url"], origin.get("subdirectory")))
        case "file" | "directory":
            return replace(package, location=_local(file, origin["url"], query))
    raise ValueError(f"source {origin['type']}")


def of_pylock(file: Path, lock: Toml, query: LockQuery) -> Iterator[Package]:
    """Yield the packages of a pylock.toml, with its default groups."""
    if not lock["lock-version"].startswith("1."):
        raise ValueError(f"version {lock['lock-version']}")
    _check_platform(file, lock.get("requires-python"), lock.get("environments"), query)
    chosen = {"extras": frozenset(query.extras), "dependency_groups": frozenset(lock.get("default-groups", ()))}
    for entry in lock.get("packages", []):
        if "marker" not in entry or Marker(entry["marker"]).evaluate({**query.environment, **chosen}, "lock_file"):
            package = _pylock_package(file, entry, query)
            if package.location != "./.":  # The project itself is built from the deployed files.
                yield package


def _pylock_package(file: Path, entry: Toml, query: LockQuery) -> Package:
    def place(part: Toml) -> str:
        return part.get("url") or _local(file, part["path"], query)

    archives = [*entry.get("wheels", ()), *(entry[key] for key in ("sdist", "archive") if key in entry)]
    digests = (pair for archive in archives for pair in archive.get("hashes", {}).items())
    hashes = [f"{algorithm}:{digest}" for algorithm, digest in digests if algorithm in ("sha256", "sha384", "sha512")]
    package = Package(canonicalize_name(entry["name"]), entry.get("version", ""), hashes)
    if vcs := entry.get("vcs"):
        url = f"{vcs['type']}+{vcs['url']}@{vcs['commit-id']}"
        return replace(package, location=_url(url, vcs.get("subdirectory")))
    if directory := entry.get("directory"):
        return replace(
            package, location=_local(file, Path(directory["path"], directory.get("subdirectory", "")), query)
        )
    if archive := entry.get("archive"):
        return replace(package, location=_url(place(archive), archive.get("subdirectory")))
    if "index" in entry:
        return replace(package, index=_unless_pypi(entry["index"]))
    return replace(package, links=[link for link in map(place, archives) if _unless_pypi(link)])


def _check_platform(file: Path, python: str | None, markers: Sequence[str] | None, query: LockQuery) -> None:
    """Raise ConfigurationError if the lock file was not made for the workers' Python and platform."""
    version = query.environment["python_full_version"].rstrip("+")
    try:
        is_allowed = SpecifierSet(python or "").contains(version, prereleases=True)
    except InvalidSpecifier:  # Poetry has further spellings. The installer still checks each package's own demand.
        is_allowed = True
    if not is_allowed or (markers and not any(map(query.applies, markers))):
        made_for = " or ".join(markers or ()) if is_allowed else f"Python {python}"
        raise ConfigurationError(
            f"{_shown(file)} is for {_shown(made_for)}, but the workers have Python {version} on "
            f"{query.environment['platform_machine']}. Allow that in {PYPROJECT}, and lock again"
        )


def out_of_date(file: Path, reason: str) -> ConfigurationError:
    """Return the error for a lock file that no longer matches its project."""
    remedy = {"uv.lock": "Type:  uv lock", "poetry.lock": "Type:  poetry lock"}.get(file.name, "Generate it again")
    return ConfigurationError(f"{_shown(file)} is out of date: {_shown(reason)}. Nothing was changed. {remedy}")


def _local(file: Path, path: str | Path, query: LockQuery) -> str:
    """Return a path in a lock file as an installer takes it in the project's directory."""
    return f"./{os.path.relpath(file.parent.resolve() / path, query.source.resolve())}"


def _url(url: str, subdirectory: str | None) -> str:
    return f"{url}#subdirectory={subdirectory}" if subdirectory else url


def _unless_pypi(url: str) -> str:
    """Return the URL, or "" for PyPI, in whose place the installer may be set to use a mirror."""
    return "" if f"{url}/".startswith(tuple(f"https://{host}/" for host in DEFAULT_INDEX_HOSTS)) else url


def _shown(text: object) -> str:
    return printable(str(text), 400)
