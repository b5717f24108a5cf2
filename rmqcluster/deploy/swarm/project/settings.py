"""Finds, before anything is restarted, the settings that the members or `docker stack deploy` would refuse."""

import shutil
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import Any

from rmqcluster.base.config import table
from rmqcluster.base.config.load import OWN_PREFIX, TOKEN_CHARACTERS_MIN, load, misspelt
from rmqcluster.base.process import programs
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.project.wanted import REDIS_ADMIN, Project, brokers
from rmqcluster.deploy.swarm.project.wiring import APP_PASS, NOTIFY_CA_KEY
from rmqcluster.errors import ConfigurationError

SECRETS = PurePosixPath("/run/secrets")
FILLED_IN_BY_SWARM = "{{"  # marks a template, such as {{.Node.Hostname}}, whose value is unknown here
# These placeholders stand in for secrets that are not made from .env. Only a member can check their real values.
UNREAD = "the-value-of-a-secret"
UNREAD_URLS = {
    table.REDIS_URL.name: "redis://unread",
    table.NOTIFY_URL.name: "https://unread",
    table.HEARTBEAT_URL.name: "https://unread",
}
ANSWER_SECONDS = 30.0


def check(project: Project, stack: Stack) -> None:
    """Load each member's settings as the member would, and let Docker's loader check the stack if it can be run.

    Raises ConfigurationError at the first check that fails. For a member, the message has all the settings that it
    would refuse.
    """
    variables = project.secret_variables()
    values = {key: project.variables.get(name, "") for key, name in variables.items()}
    unprintable = sorted(name for key, name in variables.items() if _is_ours(name) and not values[key].isprintable())
    if unprintable:  # Redis would write such a password into its log
        raise ConfigurationError(f"not ready: a line end or another control character is in {', '.join(unprintable)}")
    misspelt_variables = {name: text for name, text in project.variables.items() if misspelt([name], OWN_PREFIX)}
    for name in brokers(stack):
        service = stack["services"][name]
        environment = {**misspelt_variables, **_of_member(service, values)}
        try:
            member = load(environment, None, hostname=str(service.get("hostname") or name))
        except ConfigurationError as error:
            lines = [f"  {line}" for line in str(error).splitlines()]
            raise ConfigurationError("\n".join(["not ready: the members would refuse:", *lines])) from error
        if project.is_published and member.http_token is None:
            raise ConfigurationError(
                "not ready: RMQCLUSTER_HTTP_TOKEN is the password of the published status page; "
                f"give {TOKEN_CHARACTERS_MIN} characters or more"
            )
    if ca_file := stack.get("secrets", {}).get(NOTIFY_CA_KEY, {}).get("file"):
        from rmqcluster.deploy.pki import pem  # the members' image has no `cryptography`

        pem.authorities(project.directory / ca_file)
    if refusal := objection(stack_file.text(stack), project.directory, project.secret_values()):
        raise ConfigurationError(f"not ready: docker stack deploy would refuse the stack: {refusal}")


def _is_ours(variable: str) -> bool:
    """Tell whether rmqcluster knows the variable. A user's own secret may be anything, even a key of several lines."""
    return table.is_known(variable) or variable in (REDIS_ADMIN, "POSTGRES_PASS", APP_PASS)


def _of_member(service: Mapping[str, Any], secrets: Mapping[str, str]) -> dict[str, str]:
    """Return a member's environment, with the value of each secret setting in place of its `…_FILE` variable."""
    mounts = [mount if isinstance(mount, dict) else {"source": mount} for mount in service.get("secrets", ())]
    keys_by_path = {SECRETS / (mount.get("target") or mount["source"]): mount["source"] for mount in mounts}
    environment = {}
    for name, value in service["environment"].items():
        key = keys_by_path.get(PurePosixPath(str(value)))
        if key and name.endswith("_FILE") and table.is_known(name.removesuffix("_FILE")):
            setting = name.removesuffix("_FILE")
            environment[setting] = secrets.get(key, UNREAD_URLS.get(setting, UNREAD))
        elif value is not None and FILLED_IN_BY_SWARM not in str(value):
            environment[name] = str(value)
    return environment


def objection(text: str, directory: Path, secrets: Collection[str] = ()) -> str | None:
    """Ask `docker stack config` why `docker stack deploy` would refuse the stack file `text`.

    Returns "" if it would accept the file, and None if that cannot be found out. A reason that contains one of
    `secrets` is withheld.
    """
    program = shutil.which("docker")
    if program is None:
        return None
    with TemporaryDirectory(prefix="rmqcluster-loader-") as empty_directory:
        # The program would contact its engine, so point it to a socket that does not exist.
        environment = {"DOCKER_HOST": f"unix://{empty_directory}/none", "HOME": str(Path.home())}
        argv = [program, "stack", "config", "-c", "-"]
        ask = partial(programs.run, argv, ANSWER_SECONDS, env=environment, cwd=directory)
        try:
            result = ask(text=text)
            if result.code == 0:
                return ""
            # If even an empty stack fails, the command is missing: it came with Docker 23.
            if result.timed_out or ask(text='version: "3.9"\nservices: {}\n').code:
                return None
        except OSError:
            return None
    reason = " ".join(result.err.split())
    if any(secret and " ".join(secret.split()) in reason for secret in secrets):
        return "its reason is not shown, as it has a secret in it"
    return printable(reason) or f"it exited with {result.code}"
