"""An operator's shell on a host, for commands that are typed as the manual or a message has them."""

import sys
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

    def kill_up_at(self, words: str, *, after: float) -> str:
        """Kill `up` some seconds after it has printed these words, and return what it had printed."""
        argv = ["env", "--chdir", str(self.directory), f"PYTHONPATH={PROJECT}", "PYTHONUNBUFFERED=1", sys.executable]
        output = self.host.kill_at(words, *argv, "-m", "rmqcluster", "up", after=after, seconds=MAKE_SECONDS)
        print(output, flush=True)
        return output
