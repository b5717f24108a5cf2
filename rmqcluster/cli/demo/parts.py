"""`shell`, `show` and `ui` for the demo. A *part* is RabbitMQ, Redis or PostgreSQL."""

import os
import shutil
from collections.abc import Sequence
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import click

from rmqcluster.base.commands import DEMO
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.version import DEBIAN_SCRIPTS, Scripts
from rmqcluster.cli.parts import REDIS
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.demo import plugin_ports, proxy, state, tasks
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST
from rmqcluster.errors import NotRunning
from rmqcluster.operate.targets.local import DemoTarget

CLIENT_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class DemoProgram:
    """A program, such as redis-cli, with the arguments and environment that connect it to the demo.

    The password is in the environment, because other users can read a command line.
    """

    argv: Sequence[str]
    environment: dict[str, str] = field(repr=False)

    def run(self, *arguments: str) -> Completed:
        """Run the program with these further arguments, and return its exit code and output."""
        return programs.run([*self._resolved_argv(), *arguments], CLIENT_SECONDS, env=self.environment)

    def attach(self, *arguments: str) -> int:
        """Run the program on this terminal with these further arguments, and return its exit code."""
        try:
            return programs.attach([*self._resolved_argv(), *arguments], self.environment)
        except OSError as error:
            raise NotRunning(f"{self.argv[0]} cannot be started: {error.strerror}") from None

    def _resolved_argv(self) -> list[str]:
        """Return `argv` with the program's full path. Raises NotRunning if it is not on PATH."""
        program = shutil.which(self.argv[0], path=self.environment.get("PATH"))
        if program is None:
            raise NotRunning(f"{self.argv[0]} is not on PATH. Check its name, or install it")
        return [program, *self.argv[1:]]


def member_shell(target: DemoTarget, arguments: Sequence[str]) -> int:
    """Run a shell, or the command in `arguments`, in the environment of a running member. Return its exit code.

    It starts in that member's home directory, which has the Erlang cookie, and no file that names another cluster.
    """
    demo = state.load(target.directory)
    settings = target.session.settings
    member = next((node for node in demo.nodes if node.name == settings.node and node.is_up), None)
    if member is None:
        raise NotRunning(f"no member of the demo runs. Type:  {DEMO}")
    home = demo.node_directory(member.number)
    environment = state.client_environment(target.directory) | tool_environment(settings, os.environ)
    # RabbitMQ's own scripts go first on PATH, because Debian's wrappers for them change HOME.
    scripts = (member.setup or demo).rabbitmq_directory or str(DEBIAN_SCRIPTS)
    environment = Scripts(Path(scripts), None).first_on_path(environment) | {
        "HOME": str(home),
        "RABBITMQ_CONF_ENV_FILE": str(home / "rabbitmq-env.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
        "RABBITMQ_MNESIA_BASE": str(home / "mnesia"),
        "TERM": os.environ.get("TERM", "dumb"),
    }
    if not arguments:
        click.echo("rmqcluster status; rabbitmqctl cluster_status")
    with chdir(home):
        return DemoProgram(arguments or [shutil.which("bash") or "sh"], environment).attach()


def client(target: DemoTarget, part: str) -> DemoProgram:
    """Return redis-cli or psql, set up for the demo.

    The PG and REDIS variables of this environment are left out, so that they never mix with the demo's settings.
    """
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PG", "REDIS"))}
    if part == REDIS:
        redis = target.session.settings.redis
        tls = ["--tls", "--cacert", str(redis.ca)] if redis.tls else []
        password = {"REDISCLI_AUTH": redis.password.value} if redis.password else {}
        return DemoProgram(["redis-cli", "-h", redis.host, "-p", str(redis.port), *tls], inherited | password)
    url = urlsplit(tasks.database(target.directory))
    login = {"host": url.hostname, "port": url.port, "user": url.username, "password": url.password}
    parameters = {**login, "database": url.path.lstrip("/"), **dict(parse_qsl(url.query))}
    return DemoProgram(["psql"], inherited | {f"PG{name.upper()}": str(value) for name, value in parameters.items()})


def consoles(demo: state.DemoState) -> tuple[list[str], list[str]]:
    """Return two lists of lines: the running members' management consoles, and notes on the login and other ports."""
    running = {short_name(node.name): node for node in demo.nodes if node.is_up}
    plain = [f"{name}  http://{HOST}:{node.management_port}/" for name, node in running.items()]
    encrypted = [f"{name}  https://{HOST}:{node.management_tls_port}/" for name, node in running.items()]
    return plain if demo.tls_in_use is TlsMode.OFF else encrypted, [
        f"user {ADMIN_USER}, password in {demo.secret_file('admin')}",
        *(f"page of {name}  http://{HOST}:{node.http_port}/" for name, node in running.items()),
        *plugin_ports.address_lines(demo),
        *proxy.address_lines(demo),
    ]
