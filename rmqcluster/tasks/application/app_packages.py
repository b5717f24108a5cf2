"""Decides which packages the workers get, so that the demo and Swarm install the same ones."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.tasks.application import app_files, app_project
from rmqcluster.tasks.application.app_project import Pyproject


@dataclass(frozen=True, slots=True)
class PackageLists:
    """The lines of some requirements files. Each file is installed by itself, and the results are merged."""

    lists: Sequence[Sequence[str]]
    is_locked: bool = False  # the files name every package, so the installer must not add dependencies


def lock_file(source: Path, lines: Sequence[str]) -> Path | None:
    """Return the lock file to install from, as `app_lock.find` does."""
    from rmqcluster.tasks.application import app_lock

    return app_lock.find(source, lines)


def plan(
    source: Path,
    lock: Path | None,
    lines: Sequence[str],
    pyproject: Pyproject | None,
    metadata: str | None,
    environment: Callable[[], Mapping[str, str]] = dict,
    tasks_extra: Sequence[str] = (),
) -> PackageLists:
    """Return what to install: the packages of the `lock` file, or else those of requirements.txt and pyproject.toml.

    `lines` are those of requirements.txt, and `metadata` is that of the project's build, if there was one.
    `environment` returns the workers' values for environment markers, where they differ from this Python's.
    `tasks_extra` takes the place of `rmqcluster[tasks]` if nothing is locked. Raises ConfigurationError.
    """
    from rmqcluster.tasks.application import app_lock

    declared = app_project.dependencies(pyproject, metadata) if pyproject else []
    if lock is not None:
        own_lines = [line for line in lines if line not in tasks_extra]
        wanted = app_lock.query(source, lines, environment())
        return PackageLists(app_lock.lists(lock, own_lines, declared, wanted), is_locked=True)
    if any("--hash" in line for line in lines):
        if declared:
            app_lock.check_pins(lines, declared, app_lock.query(source, lines, environment()))
        return PackageLists([lines])
    from_index = app_project.for_pip(pyproject, declared, lines) if pyproject else []
    all_lines = [*lines, *(line for one in from_index for line in app_files.without_ours(one, tasks_extra))]
    return PackageLists([all_lines] if all_lines else [])
