"""Works out what `app` writes into `.env`, and tells the user how an application then submits tasks."""

import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import quote

from rmqcluster.base.commands import BUILD, INIT, Chain
from rmqcluster.base.config import parse, table
from rmqcluster.deploy.swarm.project.environment import SECRET_BYTES
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import APP_PASS
from rmqcluster.deploy.swarm.project.worker_wiring import APP, APP_FROM, ENV_FILE, SECRETS
from rmqcluster.errors import ConfigurationError, WrongArgument


def edits(
    project: Project,
    modules: Sequence[str],
    source: str | None,
    directory: str | None,
    environ: Mapping[str, str],
    env_file: str | None = None,
) -> dict[str, str]:
    """Return the variables that `.env` needs with a new value, so that the workers run these modules.

    Nothing is written here. The parameters hold the options of `app`, and are None if those were not given:
    `source` is `--from`, the directory of the code; `directory` is `--secrets`, the directory of the tasks' secrets;
    and `env_file` is `--env-file`, the file with the application's variables. `environ` is this process's environment.

    The result includes a new random password if `.env` has none with which applications log in to PostgreSQL. Raises
    WrongArgument or ConfigurationError.
    """
    if not project.has_tasks:
        raise ConfigurationError(
            f"the stack has no workers. Set TASKS=1 in .env, remove any POSTGRES=no, then type:  {Chain(INIT, BUILD)}"
        )
    try:
        names = parse.modules(" ".join(modules))
    except ValueError as valid_forms:  # a parser's error text describes the values that it accepts
        raise WrongArgument(f"MODULE: give {valid_forms}") from None
    source = source or project.variables.get(APP_FROM) or "."
    for file in (name for name in names if name.endswith(".py") and (project.directory / source / name).is_file()):
        raise WrongArgument(f"{file} is a file: give the name of its module, {file.removesuffix('.py')}")
    wanted = {APP: ",".join(names), APP_FROM: source, **({SECRETS: directory} if directory else {})}
    if env_file:
        wanted[ENV_FILE] = env_file
    # Applications submit tasks as a PostgreSQL user (a role) of their own. An older `.env` has no password for it.
    if project.lacks_application_role():
        wanted[APP_PASS] = secrets.token_urlsafe(SECRET_BYTES)
    changed = {name: value for name, value in wanted.items() if project.variables.get(name) != value}
    if exported := sorted(changed.keys() & environ.keys()):
        raise ConfigurationError(f"{', '.join(exported)} is set in the environment, where it wins over .env. Unset it")
    return changed


def how_to_submit(project: Project, dotenv: Path) -> str:
    """Return a line that says how applications connect to submit tasks. It names the password, but does not show it."""
    variables = project.variables
    user = quote(variables.get(table.POSTGRES_APP_USER.name) or str(table.POSTGRES_APP_USER.default), safe="")
    if not project.has_postgres:
        role = f"as {user}, with {APP_PASS} of {dotenv}" if variables.get(APP_PASS) else "as the schedulers do"
        return f"applications submit tasks through your PostgreSQL, {role}"
    database = quote(variables.get(table.POSTGRES_DB.name) or str(table.POSTGRES_DB.default), safe="")
    url = f"postgresql://{user}:PASSWORD@postgres/{database}"
    return f"to submit tasks inside {project.network}:  {table.DATABASE_URL.name}={url}  ({APP_PASS} in {dotenv})"
