"""The name under which a project's deploys are recorded. Needs no package of the extra `tasks`."""

import tomllib
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

NAME_CHARACTERS_MAX = 4096


def project_name(source: Path, place: str = "") -> str:
    """The name in its pyproject.toml, which survives a move; else `place`, or the directory."""
    try:
        name = tomllib.loads(files.read_text(source / "pyproject.toml"))["project"]["name"]
    except (ConfigurationError, tomllib.TOMLDecodeError, KeyError, TypeError):
        name = ""
    return printable(str(name).strip() or place or str(source.resolve()), NAME_CHARACTERS_MAX)
