"""Works out how clients reach the members: an application's settings for `env`, and a configuration for `haproxy`."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, cast

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Rights, Settings
from rmqcluster.broker.conf import haproxy, operator_conf, plugins, proxy_host
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.conf.haproxy import ProxyMember, ProxySetup
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.lifecycle.refusals import refuse_inside_stack
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.hosts import aliases, layout
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.local import DemoTarget, HostsTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

PORT_MAX = 65535


def haproxy_configuration(target: ClusterTarget, port_offset: int = 0) -> str:
    """Return a configuration for HAProxy in front of the members. It listens on their ports plus `port_offset`.

    Raises WrongArgument if that gives a port that is too high.
    """
    setup = _proxy_setup(target)
    listeners = [replace(listener, port=listener.port + port_offset) for listener in setup.listeners]
    if too_high := [listener.name for listener in listeners if listener.port > PORT_MAX]:
        raise WrongArgument(f"--port-offset moves the port of {too_high[0]} beyond {PORT_MAX}. Give a smaller one")
    return haproxy.configuration(replace(setup, listeners=listeners))


def _proxy_setup(target: ClusterTarget) -> ProxySetup:
    if isinstance(target, HostsTarget):
        return _proxy_of_hosts(target)
    if isinstance(target, DemoTarget):
        from rmqcluster.deploy.demo import proxy

        return proxy.setup(state.load(target.directory))
    stack = cast("StackTarget", target)
    # `directory` raises for a stack that is known only by name, whose size would be a guess.
    project = replace(stack.project, directory=stack.directory)
    return project.proxy_setup()


def _proxy_of_hosts(target: HostsTarget) -> ProxySetup:
    """Describe a proxy for plain hosts, assuming that all members have the ports and plugins of this one."""
    hosts = _member_hosts(target)
    settings = target.session.settings
    management = management_endpoint(settings)
    members = [ProxyMember(name, host, management.port, settings.http_port) for name, host in hosts.items()]
    enabled_plugins = plugins.listed(settings.paths.enabled_plugins)
    operator_settings = operator_conf.read(settings.paths)
    ports = haproxy.client_ports(
        settings.tls.mode, enabled_plugins, operator_settings, settings.amqp_port, settings.tls.amqp_port
    )
    setup = ProxySetup(members, haproxy.same_ports(members, ports), is_management_tls=management.tls is not None)
    return proxy_host.adapted(setup)


def _member_hosts(target: HostsTarget) -> dict[str, str]:
    """Return the members' hosts by the members' names, as this member's own disk records them.

    Redis is not asked, because it must not decide where an application sends its password. Raises ConfigurationError if
    fewer hosts are known than the cluster's size.
    """
    refuse_inside_stack(target)
    hosts = {node.partition("@")[2]: _host_of(node, target.session.settings) for node in target.session.brokers}
    if len(hosts) < (size := target.session.settings.policy.size):
        raise ConfigurationError(
            f"only {len(hosts)} of {size} members are known here. On plain hosts, type this on a member's host, "
            "as a user who can read its data. Otherwise add --demo or --stack DIR"
        )
    return dict(sorted(hosts.items()))


def _host_of(node: str, settings: Settings) -> str:
    """Return the name of a member's host. That of a member which has moved there means it only to the other members."""
    name = node.partition("@")[2]
    if name not in aliases.read(Path(layout.ALIAS_FILES[layout.ALIASES].path)):
        return name
    marker = DataVolume(settings).read().marker
    return dict(marker.hosts if marker else ()).get(node, name)


def environment_of_hosts(target: HostsTarget) -> AppEnvironment:
    """Return an application's settings for a cluster on plain hosts, and say which ones are left out."""
    hosts = _member_hosts(target).values()
    settings = target.session.settings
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
    """Return an application's settings for a stack, and say which ones are left out.

    The published addresses are used if there are any, because a shell is rarely inside the stack's network.
    """
    from rmqcluster.cli.swarm import addresses
    from rmqcluster.cli.swarm.group import project_to_deploy
    from rmqcluster.deploy.swarm.deploy import report, tls
    from rmqcluster.deploy.swarm.project import app_settings, wanted
    from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS

    project = project_to_deploy(stack.directory)
    scheme, port = ("amqps", AMQP_PORTS.tls) if project.uses_tls else ("amqp", AMQP_PORTS.plain)
    published = [f"{scheme}://{address}" for _, address in report.published(stack.inside.engine, stack.stack, port)]
    if not published:
        say(f"no member publishes AMQP, so the address works only inside {project.network}. See PUBLISH=1", err=True)
    environment: AppEnvironment = {table.SERVERS.name: ",".join(published) or f"dns+{scheme}://rabbitmq"}
    user, password_variable = wanted.application_login(project)
    environment["RMQCLUSTER_USER"] = user
    if project.variables.get(password_variable) and (
        read_password := wanted.shell_reading(project, stack.dotenv, password_variable)
    ):
        environment["RMQCLUSTER_PASSWORD"] = ReadByShell(f'"{read_password}"')
    else:
        say_left_out("RMQCLUSTER_PASSWORD", f"Set it to the value of {password_variable}")
    environment[table.VHOST.name] = project.vhost
    if project.uses_tls:
        environment[table.TLS_CA.name] = str(tls.ca_file(project))
    environment |= addresses.from_outside(stack.inside.engine, project).environment()
    if project.has_tasks:
        say_left_out(table.DATABASE_URL.name, app_settings.how_to_submit(project, stack.dotenv))
    return environment
