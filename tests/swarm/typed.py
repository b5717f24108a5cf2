"""An operator's shell on a host, for commands that are typed as the manual or a message has them."""

import sysconfig
from dataclasses import dataclass
from pathlib import Path

from tests.support.swarm.hosts import Host
from tests.support.swarm.images import PROJECT
from tests.support.swarm.stack import MAKE_SECONDS


@dataclass
class Terminal:
    host: Host
    directory: Path

    def type(self, line: str, *, answer: str = "", code: int = 0) -> str:
        script = f'cd "$1"; PATH=$2:$PATH; {line}'
        argv = ["sh", "-ec", script, "sh", str(self.directory), sysconfig.get_path("scripts")]
        done = self.host.run(*argv, seconds=MAKE_SECONDS, environment={"PYTHONPATH": str(PROJECT)}, said=answer)
        output = done.stdout + done.stderr
        print(f"$ {line}\n{output}", flush=True)
        assert done.returncode == code, line
        return output
