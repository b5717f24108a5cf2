"""What a checkout gives to those who deploy, without one: the stack's files, and the image."""

import os
import re
import shutil
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster import assets
from rmqcluster.process import programs
from rmqcluster.rollout.tls import TlsStage
from rmqcluster.swarm.compose import stack_file
from rmqcluster.swarm.facts import MEMBERS
from rmqcluster.swarm.project.ports import AMQP_PORTS
from rmqcluster.swarm.project.wanted import COMPOSE, EXAMPLE, PUBLISH, TASKS

BUILD, MONITORING = "scripts/build.sh", "compose.monitoring.yml"


def names() -> list[str]:
    """The files that `env` and `up` read, and those of the monitoring stack."""
    configs = [one for name in (COMPOSE, MONITORING) for one in stack_file.read(assets.ROOT / name)["configs"].values()]
    return [EXAMPLE, COMPOSE, TASKS, PUBLISH, MONITORING, *(str(one["file"]).removeprefix("./") for one in configs)]


def compare(directory: Path) -> tuple[list[str], list[str]]:
    """Names of the files that `directory` does not have, and of those that have another content there."""
    missing, different = [], []
    for name in names():
        path = directory / name
        if not path.exists():
            missing.append(name)
        elif path.read_bytes() != (assets.ROOT / name).read_bytes():
            different.append(name)
    return missing, different


def copy(names: Iterable[str], directory: Path) -> None:
    """Write these files, over those that are there."""
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(assets.ROOT / name, path)


def haproxy(size: int, tls: TlsStage = TlsStage.OFF) -> str:
    """The example for HAProxy, with a server for each member. It passes TLS through, and so needs no key."""
    example = (assets.ROOT / "haproxy.cfg").read_text()
    servers = re.findall(r"^ +server rabbitmq\d .*\n", example, re.MULTILINE)
    text = example.replace("".join(servers), "".join(servers[0].replace(MEMBERS[0], name) for name in MEMBERS[:size]))
    plain = text[text.index("listen amqp") :]
    encrypted = plain.replace("listen amqp", "listen amqps").replace(f":{AMQP_PORTS.plain}", f":{AMQP_PORTS.tls}")
    return text.replace(plain, {TlsStage.ONLY: encrypted, TlsStage.BOTH: f"{plain}\n{encrypted}"}.get(tls, plain))


def haproxy_outside_swarm(servers: Mapping[str, str], tls: TlsStage, bind: str = "") -> str:
    """`servers` has each member's `HOST:PORT check port PORT` by its name. There is no Docker DNS to ask."""
    text = haproxy(1, TlsStage.OFF if tls is TlsStage.OFF else TlsStage.ONLY)
    text = re.sub(r"^resolvers .*\n( .*\n)*\n", "", text, flags=re.MULTILINE)
    text = re.sub(r" resolvers engine.*", "", text).replace("bind :", f"bind {bind}:")
    return text[: text.index("    server ")] + "".join(f"    server {name} {at}\n" for name, at in servers.items())


def build(directory: Path, dotenv: Path) -> int:
    """Build the image as `make build` does, from the files of this installation. Returns the exit code."""
    with TemporaryDirectory(prefix="rmqcluster-build-") as place:
        context = Path(place, "context")
        shutil.copytree(assets.ROOT, context, ignore=shutil.ignore_patterns("__init__.py", "__pycache__"))
        shutil.copytree(assets.ROOT.parent, context / "rmqcluster", ignore=shutil.ignore_patterns("__pycache__"))
        environment = {**os.environ, "ENV_FILE": str(dotenv.absolute()), "BUILD_PYTHON": sys.executable}
        environment["BUILD_DIRECTORY"] = str(directory.absolute())
        return programs.attach([str(context / BUILD)], environment)
