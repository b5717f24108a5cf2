"""Provides what a checkout would, for those who deploy without one: the stack's files, and the image build.

Both come from the `assets` of the installed package. The module also generates example configurations for HAProxy.
"""

import os
import shutil
import sys
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster import assets
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.process import programs
from rmqcluster.broker.conf.haproxy import PLUGINS, ProxyMember, ProxySetup, client_ports, configuration, same_ports
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.facts import MEMBERS
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS, CONSOLE_PORTS
from rmqcluster.deploy.swarm.project.wanted import COMPOSE, EXAMPLE, PUBLISH, TASKS

BUILD = "scripts/build.sh"
MONITORING = "compose.monitoring.yml"


def names() -> list[str]:
    """Return the names of the shipped files of a stack's directory, including those of the monitoring stack."""
    configs = [
        config for name in (COMPOSE, MONITORING) for config in stack_file.read(assets.ROOT / name)["configs"].values()
    ]
    return [
        EXAMPLE,
        COMPOSE,
        TASKS,
        PUBLISH,
        MONITORING,
        *(str(config["file"]).removeprefix("./") for config in configs),
    ]


def compare(directory: Path, instead: Mapping[str, bytes] | None = None) -> tuple[list[str], list[str]]:
    """Return the names of the shipped files that `directory` lacks, and of those that have other content there.

    `instead` has the content that some of them are to have in place of the shipped one.
    """
    missing = []
    different = []
    for name in names():
        path = directory / name
        if not path.exists():
            missing.append(name)
        elif path.read_bytes() != _content(name, instead):
            different.append(name)
    return missing, different


def copy(names: Iterable[str], directory: Path, instead: Mapping[str, bytes] | None = None) -> None:
    """Copy these shipped files into the directory, overwriting any that are there."""
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(_content(name, instead))


def _content(name: str, instead: Mapping[str, bytes] | None) -> bytes:
    return (instead or {}).get(name) or (assets.ROOT / name).read_bytes()


def usual_proxy(size: int, tls: TlsStage, plugins: Collection[str] = ()) -> ProxySetup:
    """Describe a proxy for AMQP and these plugins, in front of members with the usual names and ports."""
    mode = {TlsStage.ONLY: TlsMode.ONLY, TlsStage.BOTH: TlsMode.BOTH}.get(tls, TlsMode.OFF)
    is_tls_only = mode is TlsMode.ONLY
    console_port = CONSOLE_PORTS.tls if is_tls_only else CONSOLE_PORTS.plain
    members = [ProxyMember(name, name, console_port, int(str(table.HTTP_PORT.default))) for name in MEMBERS[:size]]
    listeners = same_ports(members, client_ports(mode, plugins, (), *AMQP_PORTS))
    return ProxySetup(members, listeners, is_management_tls=is_tls_only, uses_docker_dns=True)


def haproxy(size: int, tls: TlsStage = TlsStage.OFF) -> str:
    """Return an example haproxy.cfg with a server for each member. It passes TLS through, and so needs no key.

    The example is run with Compose. It has listeners for MQTT and STOMP, whether or not their plugins are enabled.
    """
    return configuration(usual_proxy(size, tls, [f"rabbitmq_{plugin.name}" for plugin in PLUGINS]))


def build(directory: Path, dotenv: Path) -> int:
    """Build the images from the files of this installation. Returns the exit code."""
    with TemporaryDirectory(prefix="rmqcluster-build-") as temporary_directory:
        context = Path(temporary_directory, "context")
        shutil.copytree(assets.ROOT, context, ignore=shutil.ignore_patterns("__init__.py", "__pycache__"))
        shutil.copytree(assets.ROOT.parent, context / "rmqcluster", ignore=shutil.ignore_patterns("__pycache__"))
        environment = {**os.environ, "ENV_FILE": str(dotenv.absolute()), "BUILD_PYTHON": sys.executable}
        environment["BUILD_DIRECTORY"] = str(directory.absolute())
        return programs.attach([str(context / BUILD)], environment)
