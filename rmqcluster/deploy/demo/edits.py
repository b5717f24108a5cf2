"""Notices edits of a project: of its modules, templates and variables, but not of the data that its tasks write."""

import os
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

from rmqcluster.deploy.demo.state import DemoApp
from rmqcluster.tasks.application.app_code import ENVIRONMENT_MARKS

DATA_DIRECTORIES = ("__pycache__", "media", "node_modules", "static", "staticfiles")  # unless they are packages
TEMPLATE_DIRECTORIES = frozenset({"templates", "jinja2"})  # a process keeps the templates that it has loaded


class EditWatcher:
    """Compares times and sizes, which also works on the shared folders of virtual machines and containers."""

    def __init__(self, app: DemoApp) -> None:
        self._app = app
        self._stamps = self._read_stamps()

    def take_edited(self) -> list[Path]:
        """The files that were changed, added or removed since the last call."""
        before, self._stamps = self._stamps, self._read_stamps()
        return sorted({path for path, _ in before.items() ^ self._stamps.items()})

    def _read_stamps(self) -> dict[Path, tuple[int, int]]:
        app, stamps = self._app, {}
        variables = [Path(app.source, ".env"), *([Path(app.env_file)] if app.env_file else [])]
        secrets = Path(app.secrets).glob("[!.]*") if app.secrets else ()
        for path in (*_code_below(Path(app.source)), *variables, *secrets):
            with suppress(OSError):
                status = path.stat()
                stamps[path] = status.st_ctime_ns, status.st_size
        return stamps


def forget_bytecode(path: Path) -> None:
    """Python would use it after an edit that keeps the size, within the same second as the last."""
    if path.suffix == ".py":
        with suppress(OSError):
            Path(cache_from_source(str(path))).unlink()


def _code_below(top: Path) -> Iterator[Path]:
    for name, directories, files in os.walk(top):
        here = Path(name)
        directories[:] = [below for below in directories if _may_have_code(here / below)]
        has_templates = not TEMPLATE_DIRECTORIES.isdisjoint(here.relative_to(top).parts)
        yield from (here / file for file in files if file[0] not in ".#" and (has_templates or file.endswith(".py")))


def _may_have_code(directory: Path) -> bool:
    if directory.name in DATA_DIRECTORIES:
        return os.access(directory / "__init__.py", os.F_OK)
    marks = (*ENVIRONMENT_MARKS, "secrets/cookie")  # the last is a demo's
    return not directory.name.startswith(".") and not any(os.access(directory / mark, os.F_OK) for mark in marks)
