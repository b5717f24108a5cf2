"""Which Docker engine is meant, by the rules of the `docker` program: DOCKER_HOST, else the current context.

It is decided once, as variables that both the SDK and the program obey, so a `docker context use` in another terminal
cannot split a command between two engines.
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
    """`environment` is the whole given one, with DOCKER_HOST set."""

    context: str
    environment: Mapping[str, str] = field(repr=False)

    def __str__(self) -> str:
        host = self.environment["DOCKER_HOST"]
        return host if self.context == DEFAULT_CONTEXT else f"context {self.context}, {host}"


def find(environment: Mapping[str, str]) -> DockerEndpoint:
    """Raises ConfigurationError for a context that does not exist, and for ssh://."""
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
    if named := environment.get("DOCKER_CONTEXT"):
        return named
    return str(_read(directory / "config.json").get("currentContext") or DEFAULT_CONTEXT)


def _of_context(name: str, contexts: Path) -> dict[str, str]:
    key = hashlib.sha256(name.encode(errors="surrogateescape")).hexdigest()
    found = (_read(contexts / "meta" / key / "meta.json").get("Endpoints") or {}).get("docker") or {}
    if not found.get("Host"):
        raise ConfigurationError(f"there is no Docker context {name!r}. See:  docker context ls; or set DOCKER_HOST")
    variables, certificates = {"DOCKER_HOST": str(found["Host"])}, contexts / "tls" / key / "docker"
    if certificates.is_dir():
        mode = "DOCKER_TLS" if found.get("SkipTLSVerify") else "DOCKER_TLS_VERIFY"
        variables |= {"DOCKER_CERT_PATH": str(certificates), mode: "1"}
    return variables


def _read(path: Path) -> dict[str, Any]:
    """Empty if there is no such file. One that is damaged is an error: a guess could lead to the wrong Swarm."""
    try:
        found = parse_json(read_text(path).strip() or "{}") if path.exists() else {}
    except (ValueError, OSError) as error:
        raise ConfigurationError(f"{path} cannot be read: {error}. Correct it, or set DOCKER_HOST") from error
    return found if isinstance(found, dict) else {}
