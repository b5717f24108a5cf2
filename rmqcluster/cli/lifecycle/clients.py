"""How clients reach the members: an application's settings, and HAProxy's configuration."""

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, cast

from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.lifecycle.refusals import refuse_inside_stack
from rmqcluster.cli.terminal import say
from rmqcluster.config import table
from rmqcluster.config.settings import Rights, TlsMode
from rmqcluster.demo import state
from rmqcluster.errors import ConfigurationError
from rmqcluster.rollout.tls import TlsStage
from rmqcluster.targets.base import ClusterTarget
from rmqcluster.targets.local import DemoTarget, HostsTarget

if TYPE_CHECKING:
    from rmqcluster.targets.stack import StackTarget


def haproxy_configuration(target: ClusterTarget) -> str:
    if isinstance(target, HostsTarget):
        hosts, settings = _member_hosts(target), target.session.settings
        port = settings.tls.amqp_port if settings.tls.is_on else settings.amqp_port
        servers = {host: f"{host}:{port} check port {settings.http_port}" for host in hosts}
        return _outside_swarm(servers, settings.tls.mode)
    if isinstance(target, DemoTarget):
        demo = state.load(target.directory)
        mode = demo.tls_in_use
        servers = {
            f"rmq{node.number}": f"{node.amqp_address(mode).partition('://')[2]} check port {node.http_port}"
            for node in demo.nodes
        }
        return _outside_swarm(servers, mode, bind=state.HOST)
    from rmqcluster.swarm.project import directory

    stack = cast("StackTarget", target)
    project = replace(stack.project, directory=stack.directory)  # without its files, the size would be a guess
    return directory.haproxy(project.size, project.wanted_tls)


def _outside_swarm(servers: Mapping[str, str], mode: TlsMode, bind: str = "") -> str:
    from rmqcluster.swarm.project import directory

    return directory.haproxy_outside_swarm(servers, TlsStage(mode.value), bind)


def _member_hosts(target: HostsTarget) -> list[str]:
    """By this member's own disk: Redis must not decide where an application's password goes."""
    refuse_inside_stack(target)
    hosts = sorted({node.partition("@")[2] for node in target.session.brokers})
    if len(hosts) < (size := target.session.settings.policy.size):
        raise ConfigurationError(
            f"only {len(hosts)} of {size} members are known here. On plain hosts, type this on a member's host, "
            "as a user who can read its data. Otherwise add --demo or --stack DIR"
        )
    return hosts


def environment_of_hosts(target: HostsTarget) -> AppEnvironment:
    hosts, settings = _member_hosts(target), target.session.settings
    scheme, port = ("amqps", settings.tls.amqp_port) if settings.tls.is_on else ("amqp", settings.amqp_port)
    environment: AppEnvironment = {table.SERVERS.name: ",".join(f"{scheme}://{host}:{port}" for host in hosts)}
    if account := next((account for account in settings.accounts if account.rights is Rights.APPLICATION), None):
        environment["RMQCLUSTER_USER"] = account.name
        say_left_out("RMQCLUSTER_PASSWORD", f"Set it to the password of {account.name}")
    else:
        say_left_out("RMQCLUSTER_USER", "For an account, give the members MQ_APP1_USER and MQ_APP1_PASS")
    environment[table.VHOST.name] = settings.vhost
    if settings.tls.is_on and settings.tls.ca:
        environment[table.TLS_CA.name] = str(settings.tls.ca)
    return environment


def environment_of_stack(stack: "StackTarget") -> AppEnvironment:
    """With the published addresses where there are any, as a shell is rarely inside the stack's network."""
    from rmqcluster.cli.swarm.group import project_to_deploy
    from rmqcluster.swarm.deploy import report, tls
    from rmqcluster.swarm.project import app_settings, wanted
    from rmqcluster.swarm.project.ports import AMQP_PORTS

    project = project_to_deploy(stack.directory)
    scheme, port = ("amqps", AMQP_PORTS.tls) if project.uses_tls else ("amqp", AMQP_PORTS.plain)
    published = [f"{scheme}://{address}" for _, address in report.published(stack.inside.engine, stack.stack, port)]
    if not published:
        say(f"no member publishes AMQP, so the address works only inside {project.network}. See PUBLISH=1", err=True)
    environment: AppEnvironment = {table.SERVERS.name: ",".join(published) or f"dns+{scheme}://rabbitmq"}
    user, variable = wanted.application_login(project)
    environment["RMQCLUSTER_USER"] = user
    if project.variables.get(variable) and (password := wanted.shell_reading(project, stack.dotenv, variable)):
        environment["RMQCLUSTER_PASSWORD"] = ReadByShell(f'"{password}"')
    else:
        say_left_out("RMQCLUSTER_PASSWORD", f"Set it to the value of {variable}")
    environment[table.VHOST.name] = project.vhost
    if project.uses_tls:
        own = project.variables.get(tls.CA)
        environment[table.TLS_CA.name] = str(project.directory / own if own else tls.directory(project) / "ca.pem")
    if project.has_tasks:
        say_left_out(table.DATABASE_URL.name, app_settings.how_to_submit(project, stack.dotenv))
    return environment
