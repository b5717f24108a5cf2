"""`shell`, `show` and `ui` for the demo and for plain hosts. A *part* is RabbitMQ, Redis or PostgreSQL.

On plain hosts, only `ui`, `show rabbitmq` and RabbitMQ's tools work. `ON_HOSTS` has the advice for the rest.
"""

import os
import shutil
from collections.abc import Sequence
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import click

from rmqcluster.base.commands import DEMO
from rmqcluster.base.config.settings import Settings, TlsMode
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.node.remote import Remote
from rmqcluster.broker.version import DEBIAN_SCRIPTS, Scripts
from rmqcluster.cli.parts.facts import POSTGRES, RABBITMQ, REDIS, is_tool_call, show_postgres, show_redis
from rmqcluster.cli.terminal import ended_in_order
from rmqcluster.cli.watch import on_hosts
from rmqcluster.cli.watch.queues import queues
from rmqcluster.cli.watch.status import status
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.demo import plugin_ports, proxy, state, tasks
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST
from rmqcluster.errors import NotRunning, WrongArgument
from rmqcluster.operate.broker_choice import members_cookie
from rmqcluster.operate.status_sources import read_status
from rmqcluster.operate.targets.local import DemoTarget, HostsTarget, LocalTarget

CLIENT_SECONDS = 60.0
ON_HOSTS = {
    RABBITMQ: "plain hosts have their own shells. On a member's host, type:  sudo rabbitmqctl cluster_status",
    REDIS: "the Redis of plain hosts is not run by rmqcluster. Use redis-cli with REDIS_URL or REDIS_HOST",
    POSTGRES: "the PostgreSQL of plain hosts is not run by rmqcluster. "
    "Use psql with RMQCLUSTER_DATABASE_URL or POSTGRES_HOST",
}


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


def shell(target: LocalTarget, part: str, arguments: Sequence[str]) -> int:
    """Open a member's shell, redis-cli or psql on the demo, or run a tool of RabbitMQ. Return the exit code."""
    if isinstance(target, HostsTarget) and is_tool_call(part, arguments):
        settings = target.session.settings
        cookie = members_cookie(target.session)
        with ended_in_order():
            return Remote(settings, os.environ, [cookie]).attach(cookie, *arguments)
    if part == RABBITMQ:
        return _member_shell(_demo(target, "shell", part), arguments)
    return _client(_demo(target, "shell", part), part).attach(*arguments)


def show(target: LocalTarget, part: str) -> int:
    """Print the state of one part, and return the exit code. For RabbitMQ, that is `status` followed by `queues`."""
    if part == RABBITMQ:
        context = click.get_current_context()
        status_code: int = context.invoke(status, stack=False)
        click.echo("")
        queues_code: int = context.invoke(queues)
        return status_code or queues_code
    client = _client(_demo(target, "show", part), part)
    return show_redis(client.run) if part == REDIS else show_postgres(client.run)


def _demo(target: LocalTarget, verb: str, part: str) -> DemoTarget:
    """Return the target as the demo. Raises WrongArgument on plain hosts, with what to type there instead."""
    if isinstance(target, HostsTarget):
        raise WrongArgument(on_hosts.advice(target, f"{verb} {part}", ON_HOSTS[part]))
    assert isinstance(target, DemoTarget), "there is no other local kind"
    return target


def _member_shell(target: DemoTarget, arguments: Sequence[str]) -> int:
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


def _client(target: DemoTarget, part: str) -> DemoProgram:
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


def addresses(target: LocalTarget) -> tuple[list[str], list[str]]:
    """Return two lists of lines: the running members' management consoles, and notes on the login and status pages."""
    if isinstance(target, DemoTarget):
        demo = state.load(target.directory)
        running = [node for node in demo.nodes if node.is_up]
        plain = {node.name: f"http://{HOST}:{node.management_port}/" for node in running}
        encrypted = {node.name: f"https://{HOST}:{node.management_tls_port}/" for node in running}
        consoles = plain if demo.tls_in_use is TlsMode.OFF else encrypted
        pages = {node.name: f"http://{HOST}:{node.http_port}/" for node in running}
        login = f"user {ADMIN_USER}, password in {demo.secret_file('admin')}"
        other_ports = [*plugin_ports.address_lines(demo), *proxy.address_lines(demo)]
    else:
        other_ports = []
        members = [member for member in read_status(target.session).members if member.running]
        consoles = {
            member.node: f"{'https' if member.tls == TlsMode.ONLY.value else 'http'}://{member.management}/"
            for member in members
            if member.management
        }
        settings = target.session.settings
        pages = {member.node: _page(settings, member.http, member.tls) for member in members if member.http}
        login = "user MQ_ADMIN_USER, password MQ_ADMIN_PASS in the members' settings"
        if settings.default_account:
            login = "user RABBITMQ_DEFAULT_USER, password RABBITMQ_DEFAULT_PASS, as at the cluster's first start"
        if settings.http_login:
            login += "\nfor a page: any user, password RMQCLUSTER_HTTP_TOKEN"
    notes = [login, *(f"page of {short_name(node)}  {url}" for node, url in pages.items())]
    return [f"{short_name(node)}  {url}" for node, url in consoles.items()], [*notes, *other_ports]


def _page(settings: Settings, address: str, tls: str | None) -> str:
    """Return the URL of a member's status page. A login goes to the login port if there is one, which has TLS."""
    if not (settings.http_login and settings.http_login_port and settings.http_token):
        return f"http://{address}/"
    scheme = "https" if tls in (TlsMode.BOTH.value, TlsMode.ONLY.value) else "http"
    return f"{scheme}://{address.rpartition(':')[0]}:{settings.http_login_port}/"
