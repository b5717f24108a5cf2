"""A demo as the site of `conversion_rig` and `migration_rig`."""

import os
import shutil

from rmqcluster.base.config.load import load
from rmqcluster.base.process.procfs import everyone, read_file
from rmqcluster.broker.node.remote import Remote
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.state import HOST
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.conversion_rig import SECONDS


def has_forwarder(supervisor):
    children = (
        process.pid for process in everyone() if b"PPid:\t%d\n" % supervisor in read_file(process.pid, "status")
    )
    return any(b"migration.forwarder" in read_file(pid, "cmdline") for pid in children)


class DemoSite:
    def __init__(self, demo):
        self.demo, self.home = demo, demo.home

    def addresses(self):
        return [(HOST, node.amqp_port) for node in self.demo.state.nodes]

    def run(self, *words):
        return self.demo.run("--demo", *words)

    def running(self, *words):
        return self.demo.running("--demo", *words)

    def migrate(self, *words, code=0):
        """With --json, only that."""
        said = self.demo.run("--demo", "migrate", *words, code=code)
        return said[said.index("{\n") :] if "--json" in words else said

    def migrating(self, *words):
        return self.running("migrate", *words)

    def forwarding_member(self):
        return next(node.name for node in self.demo.state.nodes if has_forwarder(node.supervisor.pid))

    def number(self, name):
        return next(node.number for node in self.demo.state.nodes if node.name == name)

    def kill_member(self, name):
        self.demo.run("--demo", "kill", str(self.number(name)))
        self.demo.run("--demo", "start", str(self.number(name)))

    def wipe_member(self, name):
        self.demo.run("--demo", "kill", str(self.number(name)))
        shutil.rmtree(self.demo.state.node_directory(self.number(name)) / "mnesia")
        self.demo.run("--demo", "start", str(self.number(name)))

    def status(self):
        with self.running("status") as (command, output):
            command.wait(PATIENCE_SECONDS)
        return output()

    def await_healthy(self):
        wait_until(lambda: self.demo.json("--demo", "status")["verdict"] == "healthy", SECONDS, "health")

    def evaluate(self, name, expression):
        settings = load(state.client_environment(self.demo.directory), None, role="client")
        return Remote(settings, os.environ, []).evaluate(name, settings.cookie, expression, PATIENCE_SECONDS)
