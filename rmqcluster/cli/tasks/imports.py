"""Imports an application's modules for their definitions, with the variables that its workers have."""

from collections.abc import Sequence
from typing import IO, Any

import click

from rmqcluster.config import app_env, files
from rmqcluster.config.env_file import BYTES_MAX
from rmqcluster.tasks.modules import tables_of
from rmqcluster.worker.masking import Masker

env_file_option = click.option(
    "--env-file",
    type=click.File("rb"),
    metavar="FILE",
    help="NAME=value lines that the modules have at import; - for standard input.",
)


def imported_tables(modules: Sequence[str], env_file: IO[bytes] | None) -> dict[str, dict[str, Any]]:
    """Raises ConfigurationError and WrongArgument."""
    name = str(getattr(env_file, "name", "<stdin>"))
    variables = app_env.parse(files.read_stream(env_file, name, BYTES_MAX), name) if env_file else {}
    with app_env.applied(variables):
        return tables_of(modules, Masker(app_env.secret_values(variables)).clean)
