"""Reads the task definitions from the user's functions, and applies them to the running stack.

The user's modules are imported only in a confined container of the workers' image, which prints the definitions as
TOML. That text is then applied from a scheduler's container, which can reach the database.
"""

import os
import uuid
from collections.abc import Sequence
from contextlib import suppress

from rmqcluster.base.commands import UP, Command
from rmqcluster.base.config import files
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say, quoted
from rmqcluster.deploy.swarm.deploy.inside import SCHEDULER, Inside
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.deploy.swarm.project import worker_wiring
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.worker_wiring import APP, APP_FROM, IMAGE
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.tasks.application import app_env, app_files
from rmqcluster.tasks.project_name import project_name
from rmqcluster.tasks.worker.masking import Masker

RUN_SECONDS = 300.0  # large libraries take long to import
APPLY_SECONDS = 60.0  # the schedulers may be restarting, or migrating their database
POLL_SECONDS = 2.0
SHOWN_LINES = 20
# The container is confined much as a task in a worker's slot is: it has no privileges, and can write only to
# /tmp.
_CONFINED = (
    "--network=none",
    "--read-only",
    "--tmpfs=/tmp:mode=1777",
    "--env=HOME=/tmp",
    "--user=65534",
    "--cap-drop=ALL",
)
# This runs in the schedulers' image, which may be of another release, so it uses only names that all of them have.
_VALIDATE = """
import sys
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks import definition
try:
    definition.read(sys.stdin.read())
except ConfigurationError as error:
    sys.exit(str(error))
"""


def of_stack(prepared: Prepared, engine: Engine) -> str:
    """Return the task definitions of the stack's application as `read` does, or "" if it has no application.

    Raises ConfigurationError as `read` does, and also if a task needs a secret that no worker gets.
    """
    variables = prepared.project.variables
    if not (prepared.project.has_tasks and variables.get(APP)):
        return ""
    text = read(engine, prepared.project, variables[IMAGE], variables["SCHEDULER_IMAGE"])
    for task, missing in app_files.missing_secrets(text, worker_wiring.mounted_secrets(prepared.stack)):
        raise ConfigurationError(
            f"the task {task} needs the secret {', '.join(missing)}, and the stack is unchanged. Put a file of "
            f"that name into a directory, and type:  {Command(f'app {variables[APP]} --secrets DIR')}"
        )
    return text


def read(engine: Engine, project: Project, image: str, scheduler_image: str) -> str:
    """Import the user's modules in the workers' `image`, and return their task definitions as TOML.

    Raises ConfigurationError if the modules cannot be imported, or if a scheduler would refuse the definitions. Its
    message quotes the container's output, in which only the secrets of the application's env file are masked.
    """
    modules = project.variables[APP]
    env_file = worker_wiring.env_file(project.variables, project.directory)
    content = app_env.content_of(env_file) if env_file else b""
    masker = Masker(app_env.secret_values(app_env.parse(content, str(env_file))))
    # The variables are passed on standard input: `docker inspect` would show a container's environment, and the
    # engine may not see the files of this host.
    command = app_files.print_command(modules.replace(",", " ").split(), "-" if content else "")
    result = in_image(engine, image, command, files.as_text(content, str(env_file)))
    if result.code:
        raise ConfigurationError(
            f"{modules} cannot be loaded in the workers' image, and the stack is unchanged:\n"
            f"{quoted(masker.clean(result.err or result.out), SHOWN_LINES)}\n"
            "Is --from the directory that you import from, and does its requirements.txt or pyproject.toml name every "
            "package? During this check a module has the variables of --env-file, but no task secret and no network"
        )
    validation = in_image(engine, scheduler_image, ["python3", "-c", _VALIDATE], result.out)
    if validation.code:
        lines = quoted(masker.clean(validation.err), SHOWN_LINES)
        raise ConfigurationError(f"the tasks of {modules} were refused, and the stack is unchanged:\n{lines}")
    return result.out


def apply(inside: Inside, project: Project, text: str, say: Say) -> None:
    """Apply the task definitions in `text` through a scheduler, retrying for up to APPLY_SECONDS.

    This also stops the schedules that the application has removed. Raises CommandFailed.
    """
    source = project.directory / project.variables.get(APP_FROM, "")
    # The path is made relative, because each manager may keep the stack's files in another place.
    name = project_name(source, f"{project.stack}:{os.path.relpath(source, project.directory)}")

    def try_to_apply() -> str:
        command = ["rmqcluster", "task", "definitions", "apply", "--yes", "-", f"--project={name}"]
        result = _docker(inside.engine, ["exec", "-i", inside.container(SCHEDULER), *command], text)
        if result.code:
            raise CommandFailed((result.err or result.out).strip() or f"it exited with {result.code}")
        return result.out.strip()

    try:
        output = Retry(APPLY_SECONDS, POLL_SECONDS, (CommandFailed, EngineUnavailable)).call(try_to_apply)
    except (CommandFailed, EngineUnavailable) as error:
        message = f"the workers have the code, but its definitions were not applied: {error}. Type:  {UP}"
        raise CommandFailed(message) from error
    say("\n".join(["task definitions:", *(f"  {line}" for line in output.splitlines())]))


def in_image(engine: Engine, image: str, argv: Sequence[str], text: str = "") -> Completed:
    """Run a command in a new, confined container of the image, with `text` as its input, and remove the container."""
    name = f"rmqcluster-check-{uuid.uuid4().hex[:8]}"
    options = ["-i", f"--name={name}", "--log-driver=none", "--no-healthcheck", *_CONFINED, f"--entrypoint={argv[0]}"]
    try:
        return _docker(engine, ["run", *options, image, *argv[1:]], text)
    finally:
        with suppress(EngineUnavailable), docker_errors():
            engine.api.remove_container(name, v=True, force=True)


def _docker(engine: Engine, arguments: Sequence[str], text: str) -> Completed:
    """Run the `docker` program with `text` as its input."""
    return programs.run([engine.program(), *arguments], RUN_SECONDS, env=engine.program_environment(), text=text)
