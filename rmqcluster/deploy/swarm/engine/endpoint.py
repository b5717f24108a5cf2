"""Finds out which Docker engine is meant, as the `docker` program does: DOCKER_HOST, or else the current context.

The choice is made once, and turned into environment variables that both the SDK and the program obey. That way, a
`docker context use` in another terminal cannot split one command between two engines.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rmqcluster.base.config.files import read_text
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.facts import SOCKET
from rmqcluster.errors import ConfigurationError

USUAL_HOST = f"unix://{SOCKET}"
DEFAULT_CONTEXT = "default"
_TLS = ("DOCKER_CERT_PATH", "DOCKER_TLS", "DOCKER_TLS_VERIFY")


@dataclass(frozen=True, slots=True)
class DockerEndpoint:
    """The chosen engine. `environment` is the caller's whole environment, with DOCKER_HOST set to that engine."""

    context: str
    environment: Mapping[str, str] = field(repr=False)

    def __str__(self) -> str:
        host = self.environment["DOCKER_HOST"]
        return host if self.context == DEFAULT_CONTEXT else f"context {self.context}, {host}"


def find(environment: Mapping[str, str]) -> DockerEndpoint:
    """Return the engine that the environment and Docker's configuration select.

    Raises ConfigurationError for a context that does not exist, and for an ssh:// address.
    """
    directory = Path(environment.get("DOCKER_CONFIG") or Path(environment.get("HOME") or "/", ".docker"))
    context = DEFAULT_CONTEXT if environment.get("DOCKER_HOST") else _current(environment, directory)
    variables = {name: value for name, value in environment.items() if name != "DOCKER_CONTEXT"}
    if context == DEFAULT_CONTEXT:
        variables["DOCKER_HOST"] = variables.get("DOCKER_HOST") or USUAL_HOST
    else:
        variables = {name: value for name, value in variables.items() if name not in _TLS}
        variables |= _of_context(context, directory / "contexts")
    if variables["DOCKER_HOST"].startswith("ssh://"):
        source = "DOCKER_HOST" if context == DEFAULT_CONTEXT else f"the Docker context {context}"
        raise ConfigurationError(
            f"{source} is an ssh:// address, which rmqcluster does not support. Run this on a manager, or forward its "
            f"socket:  ssh -fNL ~/swarm.sock:{SOCKET} MANAGER; export DOCKER_HOST=unix://$HOME/swarm.sock"
        )
    return DockerEndpoint(context, variables)


def _current(environment: Mapping[str, str], directory: Path) -> str:
    """Return the name of the current context: DOCKER_CONTEXT, or else the one in Docker's `config.json`."""
    if context := environment.get("DOCKER_CONTEXT"):
        return context
    return str(_read(directory / "config.json").get("currentContext") or DEFAULT_CONTEXT)


def _of_context(name: str, contexts: Path) -> dict[str, str]:
    """Return the environment variables that select the same engine, and the same TLS files, as the context."""
    directory_name = hashlib.sha256(name.encode(errors="surrogateescape")).hexdigest()
    endpoint = (_read(contexts / "meta" / directory_name / "meta.json").get("Endpoints") or {}).get("docker") or {}
    if not endpoint.get("Host"):
        raise ConfigurationError(f"there is no Docker context {name!r}. See:  docker context ls; or set DOCKER_HOST")
    variables = {"DOCKER_HOST": str(endpoint["Host"])}
    certificates = contexts / "tls" / directory_name / "docker"
    if certificates.is_dir():
        tls_variable = "DOCKER_TLS" if endpoint.get("SkipTLSVerify") else "DOCKER_TLS_VERIFY"
        variables |= {"DOCKER_CERT_PATH": str(certificates), tls_variable: "1"}
    return variables


def _read(path: Path) -> dict[str, Any]:
    """Read one of Docker's JSON files, or return an empty mapping if it does not exist.

    A damaged file raises ConfigurationError, because a guess could lead to the wrong Swarm.
    """
    try:
        document = parse_json(read_text(path).strip() or "{}") if path.exists() else {}
    except (ValueError, OSError) as error:
        raise ConfigurationError(f"{path} cannot be read: {error}. Correct it, or set DOCKER_HOST") from error
    return document if isinstance(document, dict) else {}
