"""Notices edits of the user's project, so that the development worker can reload it.

It watches modules, templates, variables and secrets, but not the data that tasks write.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

from rmqcluster.deploy.demo.state import DemoApp
from rmqcluster.tasks.application.app_code import ENVIRONMENT_MARKS

# Directories with these names are skipped, unless they are Python packages.
DATA_DIRECTORIES = ("__pycache__", "media", "node_modules", "static", "staticfiles")
# All files below these are watched, because a process caches the templates that it has loaded.
TEMPLATE_DIRECTORIES = frozenset({"templates", "jinja2"})


class EditWatcher:
    """Finds edited files by comparing their times and sizes with those of the previous call.

    Unlike file system events, that also works on the shared folders of virtual machines and containers.
    """

    def __init__(self, app: DemoApp) -> None:
        self._app = app
        self._stamps = self._read_stamps()

    def take_edited(self) -> list[Path]:
        """Return the files that were changed, added or removed since the last call."""
        before = self._stamps
        self._stamps = self._read_stamps()
        return sorted({path for path, _ in before.items() ^ self._stamps.items()})

    def _read_stamps(self) -> dict[Path, tuple[int, int]]:
        """Return the change time and the size of every watched file."""
        app = self._app
        stamps = {}
        env_files = [Path(app.source, ".env"), *([Path(app.env_file)] if app.env_file else [])]
        secret_files = Path(app.secrets).glob("[!.]*") if app.secrets else ()
        for path in (*_code_below(Path(app.source)), *env_files, *secret_files):
            with suppress(OSError):
                status = path.stat()
                stamps[path] = status.st_ctime_ns, status.st_size
        return stamps


def forget_bytecode(path: Path) -> None:
    """Delete the cached bytecode of an edited module.

    Python would keep using it if the edit kept the file's size, and came within the same second as the previous one.
    """
    if path.suffix == ".py":
        with suppress(OSError):
            Path(cache_from_source(str(path))).unlink()


def _code_below(top: Path) -> Iterator[Path]:
    """Yield the Python files and templates below `top`, except hidden files and editors' autosave files."""
    for name, directories, files in os.walk(top):
        directory = Path(name)
        directories[:] = [subdirectory for subdirectory in directories if _may_have_code(directory / subdirectory)]
        has_templates = not TEMPLATE_DIRECTORIES.isdisjoint(directory.relative_to(top).parts)
        yield from (
            directory / file for file in files if file[0] not in ".#" and (has_templates or file.endswith(".py"))
        )


def _may_have_code(directory: Path) -> bool:
    """Tell whether to search a directory.

    Hidden ones, virtual environments and demos are skipped, and so are `DATA_DIRECTORIES` that are not Python packages.
    """
    if directory.name in DATA_DIRECTORIES:
        return os.access(directory / "__init__.py", os.F_OK)
    marks = (*ENVIRONMENT_MARKS, "secrets/cookie")  # a directory with `secrets/cookie` is a demo
    return not directory.name.startswith(".") and not any(os.access(directory / mark, os.F_OK) for mark in marks)
