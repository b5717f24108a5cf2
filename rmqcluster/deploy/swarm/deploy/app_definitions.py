"""The definitions of the user's functions: read in the workers' image, applied where the schedulers are."""

import os
import uuid
from collections.abc import Sequence
from contextlib import suppress

from rmqcluster.base.commands import BUILD, BUILD_UP, UP, Command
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
APPLY_SECONDS, POLL_SECONDS = 60.0, 2.0  # schedulers may be restarting, or migrating
SHOWN_LINES = 20
# As a slot has it: no privileges, and no place to write but one.
_CONFINED = (
    "--network=none",
    "--read-only",
    "--tmpfs=/tmp:mode=1777",
    "--env=HOME=/tmp",
    "--user=65534",
    "--cap-drop=ALL",
)
_NO_FUNCTION_TASKS, _NO_ENV_FILE = 3, 4
_PROBE_ENV_FILE = f"""
import importlib.util, sys
sys.exit(0 if importlib.util.find_spec("rmqcluster.config.app_env") else {_NO_ENV_FILE})
"""
_NO_PROJECTS = 5
_PROBE_PROJECTS = f"""
import importlib.util, sys
sys.exit(0 if importlib.util.find_spec("rmqcluster.tasks.deploys") else {_NO_PROJECTS})
"""
_PROBE = f"""
import sys, rmqcluster
try:
    import cronsim, psycopg, psycopg_pool
    from rmqcluster.tasks.definition import FUNCTION
except ImportError:
    sys.exit({_NO_FUNCTION_TASKS})
"""
_VALIDATE = """
import sys
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks import definition
if not hasattr(definition, "FUNCTION"):
    sys.exit("the schedulers' image has an rmqcluster without function tasks. Type:  " + sys.argv[1])
try:
    definition.read(sys.stdin.read())
except ConfigurationError as error:
    sys.exit(str(error))
"""


def of_stack(prepared: Prepared, engine: Engine) -> str:
    """As `read`, if the stack has an app; else "". Raises ConfigurationError, also for a secret that no worker gets."""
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
    """As TOML. Raises ConfigurationError if the modules do not import, or a scheduler would refuse them."""
    modules, env_file = project.variables[APP], worker_wiring.env_file(project.variables, project.directory)
    content = app_env.content_of(env_file) if env_file else b""
    masker = Masker(app_env.secret_values(app_env.parse(content, str(env_file))))
    # Through its input: `docker inspect` shows a container's variables, and this engine may not see our files.
    command = app_files.print_command(modules.replace(",", " ").split(), "-" if content else "")
    said = in_image(engine, image, command, files.decode(content))
    if said.code and in_image(engine, image, ["python3", "-c", _PROBE]).code == _NO_FUNCTION_TASKS:
        raise ConfigurationError(
            f"the workers' image has an rmqcluster without function tasks. Type:  {BUILD}  (and build an image of "
            f"your own in {IMAGE} again from that)"
        )
    if said.code and content and in_image(engine, image, ["python3", "-c", _PROBE_ENV_FILE]).code == _NO_ENV_FILE:
        raise ConfigurationError(f"the workers' image has an rmqcluster without --env-file. Type:  {BUILD}")
    if said.code:
        raise ConfigurationError(
            f"{modules} cannot be loaded in the workers' image, and the stack is unchanged:\n"
            f"{quoted(masker.clean(said.err or said.out), SHOWN_LINES)}\n"
            "Is --from the directory that you import from, and does its requirements.txt or pyproject.toml name every "
            "package? During this check a module has the variables of --env-file, but no task secret and no network"
        )
    checked = in_image(engine, scheduler_image, ["python3", "-c", _VALIDATE, str(BUILD)], said.out)
    if checked.code:
        lines = quoted(masker.clean(checked.err), SHOWN_LINES)
        raise ConfigurationError(f"the tasks of {modules} were refused, and the stack is unchanged:\n{lines}")
    return said.out


def apply(inside: Inside, project: Project, text: str, say: Say) -> None:
    """Also stops the schedules that the application has removed. Raises CommandFailed."""
    source = project.directory / project.variables.get(APP_FROM, "")
    # Relative, as each manager may keep the stack's files in another place.
    name = project_name(source, f"{project.stack}:{os.path.relpath(source, project.directory)}")

    def once() -> str:
        scheduler = ["exec", "-i", inside.container(SCHEDULER)]
        command = [*scheduler, "rmqcluster", "task", "definitions", "apply", "--yes", "-"]
        probe = [*scheduler, "python3", "-c", _PROBE_PROJECTS]
        said = _docker(inside.engine, [*command, f"--project={name}"], text)
        if said.code and _docker(inside.engine, probe, "").code == _NO_PROJECTS:
            say(f"warning: the schedulers' image is too old to stop the schedules that were removed. Type:  {BUILD_UP}")
            said = _docker(inside.engine, command, text)
        if said.code:
            raise CommandFailed((said.err or said.out).strip() or f"it exited with {said.code}")
        return said.out.strip()

    try:
        done = Retry(APPLY_SECONDS, POLL_SECONDS, (CommandFailed, EngineUnavailable)).call(once)
    except (CommandFailed, EngineUnavailable) as error:
        words = f"the workers have the code, but its definitions were not applied: {error}. Type:  {UP}"
        raise CommandFailed(words) from error
    say("\n".join(["task definitions:", *(f"  {line}" for line in done.splitlines())]))


def in_image(engine: Engine, image: str, argv: Sequence[str], text: str = "") -> Completed:
    name = f"rmqcluster-check-{uuid.uuid4().hex[:8]}"
    options = ["-i", f"--name={name}", "--log-driver=none", "--no-healthcheck", *_CONFINED, f"--entrypoint={argv[0]}"]
    try:
        return _docker(engine, ["run", *options, image, *argv[1:]], text)
    finally:
        with suppress(EngineUnavailable), docker_errors():
            engine.api.remove_container(name, v=True, force=True)


def _docker(engine: Engine, arguments: Sequence[str], text: str) -> Completed:
    return programs.run([engine.program(), *arguments], RUN_SECONDS, env=engine.program_environment(), text=text)
