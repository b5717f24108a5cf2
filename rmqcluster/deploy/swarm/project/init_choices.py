"""Translates the options of `init` into settings of `.env`. It does no I/O."""

from collections.abc import Mapping
from typing import Any

from rmqcluster.base.config import parse, table
from rmqcluster.deploy.rollout.tls import TlsStage, parse_stage
from rmqcluster.deploy.swarm.project.wiring import given

# What a new cluster begins with. A stack gets the same from the lines that `.env.example` sets.
PRODUCTION = {"TLS": "1", table.QUORUM_VHOSTS.name: "all"}
NO_PRODUCTION = {"TLS": "off", table.QUORUM_VHOSTS.name: "none"}

# For each setting: its parser, and the value that applies if .env does not have it.
_MEANINGS: dict[str, tuple[parse.Parser[Any], object]] = {
    "SINGLE_HOST": (parse.boolean, False),
    "TLS": (parse_stage, TlsStage.OFF),
    "REGISTRY": (str, ""),
    "TASKS": (parse.boolean, False),
    "POSTGRES": (parse.boolean, True),
    table.QUORUM_VHOSTS.name: (parse.vhosts, ()),
}


def as_settings(
    *,
    single_host: bool,
    quorum_vhosts: str | None,
    no_tasks: bool,
    production: bool | None = None,
    registry: str | None = None,
) -> dict[str, str]:
    """Return the variables that these options set. `production` is None if neither form of that option is given."""
    choices: dict[str, str] = {}
    if production is not None:
        choices |= PRODUCTION if production else NO_PRODUCTION
    if registry is not None:
        choices["REGISTRY"] = registry
    if single_host:
        choices["SINGLE_HOST"] = "1"
    if quorum_vhosts is not None:
        choices[table.QUORUM_VHOSTS.name] = quorum_vhosts
    if no_tasks:
        choices |= {"TASKS": "no", "POSTGRES": "no"}
    return choices


def unmet(choices: Mapping[str, str], variables: Mapping[str, str]) -> list[str]:
    """Return the names of the choices that `variables` contradict. Raises ConfigurationError for an invalid value."""
    return [
        name for name in choices if given(variables, name, *_MEANINGS[name]) != given(choices, name, *_MEANINGS[name])
    ]
