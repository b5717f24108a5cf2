"""Decides whether the hosts publish the management consoles, Redis and PostgreSQL, each of which has its own switch.

A new `.env` turns all three off. In an earlier one, which lacks these lines, the consoles are published, and PUBLISH
decides for the two servers.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import parse
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.compose.stack_file import Stack, brokers
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.deploy.swarm.project.ports import CONSOLE_PORTS
from rmqcluster.deploy.swarm.project.wiring import given
from rmqcluster.errors import ConfigurationError

FOR_CLIENTS = "PUBLISH"
CONSOLES = "PUBLISH_CONSOLES"
OF_SERVERS = {"redis": "PUBLISH_REDIS", "postgres": "PUBLISH_POSTGRES"}  # by the name of the service
SWITCHES = (CONSOLES, *OF_SERVERS.values())


def is_on(variables: Mapping[str, str], switch: str) -> bool:
    """Tell whether this switch, or PUBLISH, is on. Raises ConfigurationError for an invalid value."""
    if_missing = switch == CONSOLES or given(variables, FOR_CLIENTS, parse.boolean, False)
    return bool(given(variables, switch, parse.boolean, if_missing))


def publishes(variables: Mapping[str, str], service: str) -> bool:
    """Tell whether this service gets its ports from `compose.publish.yml`."""
    return is_on(variables, OF_SERVERS.get(service, FOR_CLIENTS))


def needs_file(variables: Mapping[str, str]) -> bool:
    """Tell whether any service gets ports from `compose.publish.yml`."""
    return any(is_on(variables, switch) for switch in (FOR_CLIENTS, *OF_SERVERS.values()))


def close_consoles(stack: Stack) -> None:
    """Remove the consoles' ports from the members. The stack files have them, also those of earlier releases."""
    for name in brokers(stack):
        service = stack["services"][name]
        if ports := [port for port in service.pop("ports", ()) if port["target"] not in CONSOLE_PORTS]:
            service["ports"] = ports


def unrecorded(dotenv: Path, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the switches that `record` would write. Raises ConfigurationError."""
    in_file = environment.read(dotenv, {})
    missing = [switch for switch in SWITCHES if not (in_file.get(switch) or variables.get(switch))]
    return {
        switch: "1" if is_on(in_file, switch) else "no"
        for switch in missing
        if is_on(in_file, switch) == is_on(variables, switch)
    }


def record(dotenv: Path, variables: Mapping[str, str], say: Say) -> None:
    """Write the switches that `.env` lacks into it, as they apply, so that a later PUBLISH=1 opens no server.

    `variables` are those of the deployment. A value that the environment has decided is not written. Neither is any if
    the file is read-only, where the missing lines keep their meaning.
    """
    with suppress(ConfigurationError):
        if values := unrecorded(dotenv, variables):
            environment.set_values(dotenv, values)
        if opened := [f"{switch}=1" for switch, value in values.items() if value == "1"]:
            say(f"{dotenv.name} now names the ports that stay open: {', '.join(opened)}. Set each to no to close it")
