"""A stack as the site of `conversion_rig` and `migration_rig`."""

import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import conversion_rig as rig
import lived_in
from robustness.on_swarm import HTTPS, MANAGEMENT
from support import PATIENCE_SECONDS

# `docker exec` passes no signal on, so the command gets its SIGKILL when its input ends.
KILLABLE = """exec 3<&0; PYTHONUNBUFFERED=1 rmqcluster "$@" </dev/null & command=$!
(read line <&3; kill -9 $command) >/dev/null 2>&1 & wait $command"""


class SwarmSite:
    def __init__(self, stack, place, target):
        self.stack, self.place, self.target = stack, place, target
        port = HTTPS if target.tls else MANAGEMENT
        self.home = lived_in.LivedIn(target.servers, lambda: target.connection(target.nodes()[0], port, 60))

    def addresses(self):
        return [(server.host, server.port) for server in self.target.servers().listed]

    def run(self, *words):
        return swarm(self.stack, self.place, *words)

    def running(self, *words):
        """In the container of a member that the test does not kill."""
        victim, host = rig.queues(self)[rig.BACKLOG].get("node"), self.stack.swarm.manager
        service = next(node for node in self.target.nodes() if node != victim).partition("@")[2]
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
        self.target.kill(node)
        self.target.start(node)

    def wipe_member(self, node):
        self.target.kill(node)
        self.target.wipe(node)
        self.target.start(node)

    def await_healthy(self):
        try:
            self.stack.await_whole()
        finally:
            print(self.stack.run_swarm("status", directory=self.place).stdout, flush=True)


def swarm(stack, place, *words):
    done = stack.run_swarm(*words, directory=place)
    print(done.stdout, done.stderr, flush=True)
    assert done.returncode == 0
    return done.stdout
