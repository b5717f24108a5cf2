"""Finds the name under which a project's deploys are recorded. It needs no package of the extra `tasks`."""

import tomllib
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

NAME_CHARACTERS_MAX = 4096


def project_name(source: Path, place: str = "") -> str:
    """Return the name of the project in the directory `source`.

    The name in its pyproject.toml is preferred, because it survives a move. Without one, the name is `place`, or else
    the directory's path.
    """
    try:
        name = tomllib.loads(files.read_text(source / "pyproject.toml"))["project"]["name"]
    except (ConfigurationError, tomllib.TOMLDecodeError, KeyError, TypeError):
        name = ""
    return printable(str(name).strip() or place or str(source.resolve()), NAME_CHARACTERS_MAX)
