"""A stack as the site of `conversion_rig` and `migration_rig`."""

import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.support import conversion_rig as rig
from tests.support import lived_in
from tests.support.common import PATIENCE_SECONDS

# `docker exec` passes no signal on, so the command gets its SIGKILL when its input ends.
KILLABLE = """exec 3<&0; PYTHONUNBUFFERED=1 rmqcluster "$@" </dev/null & command=$!
(read line <&3; kill -9 $command) >/dev/null 2>&1 & wait $command"""


class SwarmSite:
    def __init__(self, stack, driver):
        self.stack, self.place, self.driver = stack, stack.directory, driver
        self.home = home_of(driver)

    def addresses(self):
        return [(server.host, server.port) for server in self.driver.servers().listed]

    def run(self, *words):
        return self.stack.succeeds(*words)

    def running(self, *words):
        """In the container of a member that the test does not kill."""
        victim, host = rig.queues(self)[rig.BACKLOG].get("node"), self.stack.swarm.manager
        service = next(node for node in self.driver.nodes() if node != victim).partition("@")[2]
        argv = ["docker", "exec", "-i", self.stack.container(service, host), "sh", "-c", KILLABLE, "sh", *words]
        return self.in_background(argv, lambda command: command.stdin.close())

    @contextmanager
    def in_background(self, argv, kill):
        """On the manager. Gives the process and a function for its output so far."""
        with tempfile.NamedTemporaryFile() as log:
            environment = os.environ | self.stack.swarm.manager.environment()
            command = subprocess.Popen(argv, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
            try:
                yield command, Path(log.name).read_text
            finally:
                kill(command)
                command.stdin.close()
                command.wait(PATIENCE_SECONDS)
                print(Path(log.name).read_text(), flush=True)

    def kill_member(self, node):
        self.driver.kill(node)
        self.driver.start(node)

    def wipe_member(self, node):
        self.driver.kill(node)
        self.driver.wipe(node)
        self.driver.start(node)

    def await_healthy(self):
        try:
            self.stack.await_whole()
        finally:
            print(self.stack.run_swarm("status").stdout, flush=True)


def home_of(driver):
    return lived_in.LivedIn(driver.servers, lambda: driver.management(driver.nodes()[0], 60))
