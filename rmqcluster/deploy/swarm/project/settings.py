"""Settings with which the members would refuse to start, found before anything is restarted."""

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
FILLED_IN_BY_SWARM = "{{"
# In the place of a secret that is not made from .env: only the member can check that.
UNREAD = "the-value-of-a-secret"
UNREAD_URLS = {
    table.REDIS_URL.name: "redis://unread",
    table.NOTIFY_URL.name: "https://unread",
    table.HEARTBEAT_URL.name: "https://unread",
}
ANSWER_SECONDS = 30.0


def check(project: Project, stack: Stack) -> None:
    """Raises ConfigurationError with every invalid or unknown setting, or with Docker's objection."""
    variables = project.secret_variables()
    values = {key: project.variables.get(name, "") for key, name in variables.items()}
    odd = sorted(name for key, name in variables.items() if _is_ours(name) and not values[key].isprintable())
    if odd:  # Redis' would end in its log
        raise ConfigurationError(f"not ready: a line end or another control character is in {', '.join(odd)}")
    unknown = {name: text for name, text in project.variables.items() if misspelt([name], OWN_PREFIX)}
    for name in brokers(stack):
        service = stack["services"][name]
        environment = {**unknown, **_of_member(service, values)}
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
    """A secret of the user's own may be anything, such as a key of several lines."""
    return table.is_known(variable) or variable in (REDIS_ADMIN, "POSTGRES_PASS", APP_PASS)


def _of_member(service: Mapping[str, Any], secrets: Mapping[str, str]) -> dict[str, str]:
    """The settings as in the container, with the secrets themselves instead of their files."""
    mounts = [one if isinstance(one, dict) else {"source": one} for one in service.get("secrets", ())]
    keys = {SECRETS / (one.get("target") or one["source"]): one["source"] for one in mounts}
    found = {}
    for name, value in service["environment"].items():
        key = keys.get(PurePosixPath(str(value)))
        if key and name.endswith("_FILE") and table.is_known(name.removesuffix("_FILE")):
            secret = name.removesuffix("_FILE")
            found[secret] = secrets.get(key, UNREAD_URLS.get(secret, UNREAD))
        elif value is not None and FILLED_IN_BY_SWARM not in str(value):
            found[name] = str(value)
    return found


def objection(text: str, directory: Path, secrets: Collection[str] = ()) -> str | None:
    """Why `docker stack deploy` would refuse the file; "" if it would not, None if that is unknown."""
    program = shutil.which("docker")
    if program is None:
        return None
    with TemporaryDirectory(prefix="rmqcluster-loader-") as nowhere:
        environment = {"DOCKER_HOST": f"unix://{nowhere}/none", "HOME": str(Path.home())}  # it would greet its engine
        argv = [program, "stack", "config", "-c", "-"]
        ask = partial(programs.run, argv, ANSWER_SECONDS, env=environment, cwd=directory)
        try:
            done = ask(text=text)
            if done.code == 0:
                return ""
            if done.timed_out or ask(text='version: "3.9"\nservices: {}\n').code:  # no such command before Docker 23
                return None
        except OSError:
            return None
    said = " ".join(done.err.split())
    if any(one and " ".join(one.split()) in said for one in secrets):
        return "its reason is not shown, as it has a secret in it"
    return printable(said) or f"it exited with {done.code}"
