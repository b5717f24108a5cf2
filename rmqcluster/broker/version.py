"""Where RabbitMQ's scripts are and which version they belong to, found without starting a process.

Debian's wrappers in `/usr/sbin` go through `su` and redirect output, and conda's may change HOME; the real scripts are
beside the plugins, in a tree that carries the version in a name: `rabbitmq_server-3.10.8/sbin` (Debian) or
`/opt/rabbitmq/plugins/rabbit-4.1.8` (official image).
"""

import os
import re
import shutil
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.cluster.core import versions
from rmqcluster.errors import ConfigurationError

_VERSION = r"\d+\.\d+\.\d+[0-9A-Za-z.+-]*"
_SERVER_TREE = re.compile(rf"^rabbitmq_server-({_VERSION})$")
_RABBIT_PLUGIN = re.compile(rf"^rabbit-({_VERSION}?)(?:\.ez)?$")
_SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEBIAN_SCRIPTS = Path("/usr/lib/rabbitmq/bin")
DIRECTORY_VARIABLE = "RMQCLUSTER_RABBITMQ_DIR"
as_numbers = versions.series


@dataclass(frozen=True, slots=True)
class Scripts:
    """The directory of `rabbitmq-server`, `rabbitmqctl` and `rabbitmq-queues`, and their version if readable."""

    directory: Path
    version: str | None

    def path(self, tool: str) -> str:
        return str(self.directory / tool)

    def __str__(self) -> str:
        return f"RabbitMQ {self.version or 'of an unknown version'} in {self.directory.parent}"

    @property
    def series(self) -> str | None:
        """Like `4.2`."""
        numbers = as_numbers(self.version)
        return f"{numbers[0]}.{numbers[1]}" if numbers else None

    def first_on_path(self, environment: Mapping[str, str]) -> dict[str, str]:
        """`environment` with these scripts, and the Erlang installed with them, at the front of PATH.

        The scripts run the first `erl` on PATH, and each series works with only a few Erlang releases. Debian, conda
        and the official image all have `erlang` beside `rabbitmq`.
        """
        beside = [one.parent / "erlang/bin" for one in self.directory.parents if one.name == "rabbitmq"]
        erlang = [str(one) for one in beside if os.access(one / "erl", os.X_OK)][:1]
        entries = [str(self.directory), *erlang, *environment.get("PATH", _SYSTEM_PATH).split(os.pathsep)]
        return {**environment, "PATH": os.pathsep.join(dict.fromkeys(entries))}


def find_scripts(environment: Mapping[str, str], named: Path | None = None) -> Scripts:
    """The RabbitMQ that is named, else the one on PATH, else Debian's. Raises ConfigurationError."""
    if given := named or environment.get(DIRECTORY_VARIABLE):
        for below in ("", "sbin", "bin"):
            if found := scripts_in(Path(given, below)):
                return found
        raise ConfigurationError(
            f"{DIRECTORY_VARIABLE}: there is no readable RabbitMQ in {given}. Name the directory that has "
            "sbin/rabbitmq-server or bin/rabbitmq-server, and let the broker's user enter it."
        )
    on_path = shutil.which("rabbitmq-server", path=environment.get("PATH", _SYSTEM_PATH))
    if found := (on_path and scripts_in(Path(on_path).parent)) or scripts_in(DEBIAN_SCRIPTS):
        return found
    if on_path:  # a wrapper that does not show where its scripts are
        directory = Path(on_path).resolve().parent
        return Scripts(directory, read_version(directory))
    raise ConfigurationError(
        f"rabbitmq-server was not found: neither on PATH nor in {DEBIAN_SCRIPTS}. Install RabbitMQ 3.10 or newer, "
        f"or set {DIRECTORY_VARIABLE}."
    )


def scripts_in(directory: Path) -> Scripts | None:
    """The real scripts behind the `rabbitmq-server` of this directory, if it leads to any."""
    for _ in range(2):  # a link to the wrapper, and beside the wrapper a link to the script
        directory = Path(os.path.realpath(directory / "rabbitmq-server")).parent
    is_real = all(os.access(directory / name, os.R_OK) for name in ("rabbitmq-server", "rabbitmq-env"))
    return Scripts(directory, read_version(directory)) if is_real else None


def read_version(directory: Path) -> str | None:
    """Version of the RabbitMQ whose scripts are in `directory`, from the names around it; None if unknown."""
    for parent in (directory, *directory.parents):
        match = _SERVER_TREE.match(parent.name)
        if match:
            return match.group(1)
    plugins = directory.parent / "plugins"
    found = [match.group(1) for entry in _names(plugins) if (match := _RABBIT_PLUGIN.match(entry))]
    return found[0] if len(found) == 1 else None


def _names(directory: Path) -> list[str]:
    try:
        return sorted(entry.name for entry in directory.iterdir())
    except OSError:
        return []
