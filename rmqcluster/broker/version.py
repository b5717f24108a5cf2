"""Finds RabbitMQ's scripts and their version, without starting a process.

Wrappers are bypassed: Debian's in `/usr/sbin` go through `su` and redirect the output, and conda's may change HOME. The
real scripts are beside the plugins, in a tree that has the version in some name, such as `rabbitmq_server-3.10.8/sbin`
on Debian, or `/opt/rabbitmq/plugins/rabbit-4.1.8` in the official image.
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
as_numbers = versions.series  # returns (major, minor) without the patch number, or None for an unknown version


@dataclass(frozen=True, slots=True)
class Scripts:
    """The directory that has `rabbitmq-server`, `rabbitmqctl` and `rabbitmq-queues`, and their version if known."""

    directory: Path
    version: str | None

    def path(self, tool: str) -> str:
        return str(self.directory / tool)

    def __str__(self) -> str:
        return f"RabbitMQ {self.version or 'of an unknown version'} in {self.directory.parent}"

    @property
    def series(self) -> str | None:
        """The major and minor version, such as `4.2`, or None if the version is unknown."""
        numbers = as_numbers(self.version)
        return f"{numbers[0]}.{numbers[1]}" if numbers else None

    def first_on_path(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return `environment` with these scripts, and the Erlang installed with them, at the front of PATH.

        The scripts run the first `erl` on PATH, and each series works with only a few Erlang releases. Debian, conda
        and the official image all have `erlang` beside `rabbitmq`. The image's `erlang/bin` has links to only some
        of the programs in `erlang/lib/erlang/bin`, and none to `erl_call`.
        """
        candidates = [
            ancestor.parent / programs
            for ancestor in self.directory.parents
            if ancestor.name == "rabbitmq"
            for programs in ("erlang/lib/erlang/bin", "erlang/bin")
        ]
        erlang_dirs = [str(candidate) for candidate in candidates if os.access(candidate / "erl", os.X_OK)][:1]
        entries = [str(self.directory), *erlang_dirs, *environment.get("PATH", _SYSTEM_PATH).split(os.pathsep)]
        return {**environment, "PATH": os.pathsep.join(dict.fromkeys(entries))}


def find_scripts(environment: Mapping[str, str], named: Path | None = None) -> Scripts:
    """Find the RabbitMQ to use. Raises ConfigurationError if there is none.

    If `named` or RMQCLUSTER_RABBITMQ_DIR gives a directory, only that is searched. Otherwise it is the RabbitMQ on
    PATH, or else Debian's.
    """
    if chosen_directory := named or environment.get(DIRECTORY_VARIABLE):
        for subdirectory in ("", "sbin", "bin"):
            if scripts := scripts_in(Path(chosen_directory, subdirectory)):
                return scripts
        raise ConfigurationError(
            f"{DIRECTORY_VARIABLE}: there is no readable RabbitMQ in {chosen_directory}. Name the directory that has "
            "sbin/rabbitmq-server or bin/rabbitmq-server, and let the broker's user enter it."
        )
    on_path = shutil.which("rabbitmq-server", path=environment.get("PATH", _SYSTEM_PATH))
    if scripts := (on_path and scripts_in(Path(on_path).parent)) or scripts_in(DEBIAN_SCRIPTS):
        return scripts
    if on_path:  # a wrapper that does not show where its scripts are
        directory = Path(on_path).resolve().parent
        return Scripts(directory, read_version(directory))
    raise ConfigurationError(
        f"rabbitmq-server was not found: neither on PATH nor in {DEBIAN_SCRIPTS}. "
        f"Install RabbitMQ {versions.NEWEST_NAME}, or set {DIRECTORY_VARIABLE}."
    )


def scripts_in(directory: Path) -> Scripts | None:
    """Return the real scripts that this directory's `rabbitmq-server` leads to, or None if it leads to none."""
    # Resolve twice: the first link may lead to a wrapper, beside which a second link leads to the real script.
    for _ in range(2):
        directory = Path(os.path.realpath(directory / "rabbitmq-server")).parent
    is_real = all(os.access(directory / name, os.R_OK) for name in ("rabbitmq-server", "rabbitmq-env"))
    return Scripts(directory, read_version(directory)) if is_real else None


def read_version(directory: Path) -> str | None:
    """Return the version of the scripts in `directory`, from the name of a parent or of the `rabbit` plugin.

    Returns None if those names do not show one version.
    """
    for parent in (directory, *directory.parents):
        match = _SERVER_TREE.match(parent.name)
        if match:
            return match.group(1)
    plugins = directory.parent / "plugins"
    plugin_versions = [match.group(1) for entry in _names(plugins) if (match := _RABBIT_PLUGIN.match(entry))]
    return plugin_versions[0] if len(plugin_versions) == 1 else None


def _names(directory: Path) -> list[str]:
    try:
        return sorted(entry.name for entry in directory.iterdir())
    except OSError:
        return []
