"""Runs a publisher and a consumer of each library on the member that will be struck, and another pair beside it."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product
from pathlib import Path

from rmqcluster.base.retry import Retry
from tests.support.other_clients.address import Address

PROGRAMS = Path(__file__).parent / "programs"
LIBRARIES = tuple(sorted(path.stem.removeprefix("with_") for path in PROGRAMS.glob("with_*")))
PORTS = {"paho": 1883, "stomp": 61613, "rstream": 5552}
LISTENERS = {"paho": "mqtt", "stomp": "stomp"}
NODE_PACKAGES = ("amqplib@2.4.6", "rhea@3.0.5")
STRUCK = "struck"
BESIDE = "beside"
SIDES = (STRUCK, BESIDE)
SERVED_SECONDS = 60.0


def install_python(directory):
    """Installs the libraries that the other tests do not need. Returns the variables with which programs find them."""
    requirements = Path(__file__).parents[3] / "requirements/clients.txt"
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--require-hashes", "-r", requirements]
    subprocess.run([*pip, "--target", directory], check=True, timeout=600)
    return {"PYTHONPATH": str(directory)}


def install(directory):
    """The same, with the libraries for Node.js."""
    npm = ["npm", "install", "--silent", "--ignore-scripts", "--no-audit", "--prefix", directory, *NODE_PACKAGES]
    subprocess.run(npm, check=True, timeout=600)
    return install_python(directory) | {"NODE_PATH": str(directory / "node_modules")}


class Fleet:
    def __init__(self, directory, libraries):
        self.libraries = libraries
        self.processes = {}
        self._directory = directory

    def assert_served(self, when, sides=SIDES, but=()):
        """Each consumer of these sides gets a message that each of their publishers sends from now on."""
        began = time.time()
        waiting = set(product(set(self.libraries) - set(but), sides, sides))
        seconds = {}

        def unserved():
            for library, consumer, publisher in sorted(waiting):
                if self._newest(library, consumer, publisher) > began:
                    waiting.remove((library, consumer, publisher))
                    seconds[library] = round(time.time() - began)
            return sorted(waiting)

        left = Retry(SERVED_SECONDS, 0.5).until_gone(unserved)
        print(f"served {when}, in seconds: {seconds}", flush=True)
        ended = [key for key, process in self.processes.items() if process.poll() is not None]
        for library in {key[0] for key in [*(left or ()), *ended]}:
            for log in sorted(self._directory.glob(f"{library}.*.log")):
                print(f"--- {log.name}\n{log.read_text()[-1500:]}")
        assert not ended, f"{when}, these have exited: {ended}"
        assert not left, f"{when}, these consumers get nothing from these publishers: {left}"

    def _newest(self, library, consumer, publisher):
        *lines, _unfinished = (self._directory / f"{library}.{consumer}.received").read_text().split("\n")
        return max((float(at) for name, at in map(str.split, lines) if name == publisher), default=0)


@contextmanager
def running(directory, members, libraries, variables=None, proxy=None):
    """Yields the fleet once all are served. `members` are an application's servers, first the one to be struck.

    With a `proxy`, the clients of the struck side go through that.
    """
    fleet = Fleet(directory, libraries)
    login = {"ACCOUNT": members[0].user, "PASSWORD": members[0].password, "VHOST": members[0].vhost}
    with ExitStack() as ends:
        for library, side in product(libraries, SIDES):
            targets = [(member.host, PORTS.get(library, member.port)) for member in members]
            if proxy and side == STRUCK and library != "rstream":
                targets = [("127.0.0.1", proxy.ports[LISTENERS.get(library, "amqp")])]
            address = ends.enter_context(closing(Address(targets if side == STRUCK else targets[1:])))
            received = directory / f"{library}.{side}.received"
            received.touch()
            told = {**login, **(variables or {}), "PORT": str(address.port), "NAME": side, "RECEIVED": str(received)}
            for role in ("consumer", "publisher"):
                program = _program(library, {**told, "ROLE": role}, directory / f"{library}.{side}.{role}.log")
                fleet.processes[library, side, role] = ends.enter_context(program)
        fleet.assert_served("at the start")
        yield fleet


@contextmanager
def _program(library, variables, log):
    [path] = PROGRAMS.glob(f"with_{library}.*")
    argv = ["node" if path.suffix == ".js" else sys.executable, path]
    environment = {"PATH": os.environ["PATH"], "PYTHONUNBUFFERED": "1", **variables}
    with (
        log.open("w") as output,
        subprocess.Popen(argv, env=environment, stdout=output, stderr=output, start_new_session=True) as process,
    ):
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
