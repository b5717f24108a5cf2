"""Imports an application's modules to read their task definitions, with the variables of `--env-file` set."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

import click

from rmqcluster.base.config import files
from rmqcluster.base.config.env_file import BYTES_MAX
from rmqcluster.errors import WrongArgument
from rmqcluster.tasks.application import app_env, app_modules
from rmqcluster.tasks.modules import tables_of
from rmqcluster.tasks.protocol import frameworks
from rmqcluster.tasks.worker.masking import Masker

env_file_option = click.option(
    "--env-file",
    type=click.File("rb"),
    metavar="FILE",
    help="Set the environment variables in this file of NAME=value lines while the modules are imported. Give - "
    "for standard input.",
)


def imported_tables(modules: Sequence[str], env_file: IO[bytes] | None) -> dict[str, dict[str, Any]]:
    """Import the modules, and return each task function's definition as a TOML table, by the task's name.

    Without `modules`, those of the Django project in the working directory are imported. The variables in `env_file`
    are set during the imports. Their values are masked in messages, except short ones and DJANGO_SETTINGS_MODULE.
    Secrets from elsewhere are not masked. A warning is printed if the imports leave connections open. Raises
    ConfigurationError or WrongArgument.
    """
    file_name = str(getattr(env_file, "name", "<stdin>"))
    variables = app_env.parse(files.read_stream(env_file, file_name, BYTES_MAX), file_name) if env_file else {}
    if not (modules := modules or app_modules.of_django(Path(), variables, os.environ)):
        raise WrongArgument(
            "there is no Django project here, so give either a TOML file (- for standard input) or --app MODULE"
        )
    mask = Masker(app_env.secret_values(variables)).clean
    already_open = frameworks.open_connections()
    with app_env.applied({**variables, app_env.CONNECT_LATER: "1"}):
        tables = tables_of(modules, mask)
    if left_open := [peer for peer in frameworks.open_connections() if peer not in already_open]:
        click.echo(f"warning: {mask(frameworks.warning_of(left_open))}", err=True)
    return tables
