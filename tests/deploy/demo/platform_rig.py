"""A demo whose supervisors are stand-ins."""

import os
import tempfile
from pathlib import Path

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import acts, layout, node, rabbitmq, services, setups, state
from rmqcluster.deploy.demo.platform import DemoPlatform, WantedDemo
from tests.support.common import PATIENCE_SECONDS, wait_until

SUPERVISOR = """
trap 'echo SIGTERM; exit' TERM
grep fails "$RABBITMQ_CONFIG_FILE" && exit 78
echo runs
while :; do sleep 0.05; done
"""


class Rig:
    def __init__(self, top):
        self.top, self.directory, self.owner = top, top / "demo", layout.find_owner()

    @property
    def demo(self):
        return state.load(self.directory)

    def rabbitmq(self, version):
        place = self.top / f"rabbitmq_server-{version}" / "sbin"
        place.mkdir(parents=True, exist_ok=True)
        for name in ("rabbitmq-server", "rabbitmq-env"):
            (place / name).touch(0o755)
        return find_scripts({}, place)

    def wanted(self, size=None, version=None, with_tasks=False):
        scripts = self.rabbitmq(version) if version else rabbitmq.of_demo(self.demo)
        return WantedDemo(size or self.demo.size, scripts, setups.wanted_files(self.demo), with_tasks)

    def platform(self, agreed=True, **wishes):
        """As a new command finds it."""
        made = DemoPlatform(self.demo, self.wanted(**wishes), self.owner, print)
        if agreed:
            made.commit()
        return made

    def edit(self, line):
        file = self.directory / "rabbitmq.conf"
        file.write_text(f"{line}\n")
        later = file.stat().st_mtime + 1
        os.utime(file, (later, later))

    def runs_on(self, number):
        """The last line of its configuration, its size and its RabbitMQ, at its next start."""
        found = node.environment(self.demo, self.demo.node(number))
        last = Path(found["RABBITMQ_CONFIG_FILE"]).read_text().splitlines()[-1]
        return last, int(found["RMQCLUSTER_SIZE"]), find_scripts(found).version

    def log(self, number):
        return self.demo.log_file(number).read_text()

    def files(self):
        return {path: path.read_bytes() for path in self.directory.rglob("*") if path.is_file()}


@pytest.fixture
def rig(monkeypatch, returned_ports, needs_redis):
    """Three running members, as an earlier release has started them."""
    spawn = services.spawn
    monkeypatch.setattr("rmqcluster.deploy.demo.proxy.is_installed", lambda: False)  # test_demo_proxy.py has a real one
    monkeypatch.setattr(services, "spawn", lambda _, *more: spawn(["/bin/sh", "-c", SUPERVISOR], *more))
    with tempfile.TemporaryDirectory(prefix="rmqdemo-") as name:
        made = Rig(Path(name))
        made.top.chmod(0o755)
        monkeypatch.setenv(layout.DIRECTORY_VARIABLE, str(made.directory))
        acts.create(made.directory, 3, made.owner, {}, made.rabbitmq("4.1.3"))
        (made.directory / "rabbitmq.conf").write_text("heartbeat = 60\n")
        (made.directory / setups.PLUGINS).unlink()
        for number in (1, 2, 3):
            acts.start_supervisor(made.demo, number, made.owner)
            wait_until(lambda number=number: "runs" in made.log(number), PATIENCE_SECONDS, "it runs")
        yield made
        acts.stop_everything(made.demo, print)
