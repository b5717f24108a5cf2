"""Works out how clients reach the members on plain hosts, for `env`, `haproxy` and `ui`."""

from pathlib import Path

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Rights, Settings, TlsMode
from rmqcluster.broker.conf import haproxy, operator_conf, plugins, proxy_host
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.conf.haproxy import ProxyMember, ProxySetup
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cli.app_environment import AppEnvironment, say_left_out
from rmqcluster.cluster.status.format import short_name
from rmqcluster.deploy.hosts import aliases, layout
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.status_sources import read_status
from rmqcluster.operate.targets.local import HostsTarget


def proxy_setup(target: HostsTarget) -> ProxySetup:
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


def environment(target: HostsTarget) -> AppEnvironment:
    """Return an application's settings for a cluster on plain hosts, and say which ones are left out."""
    hosts = _member_hosts(target).values()
    settings = target.session.settings
    scheme, port = ("amqps", settings.tls.amqp_port) if settings.tls.is_on else ("amqp", settings.amqp_port)
    variables: AppEnvironment = {table.SERVERS.name: ",".join(f"{scheme}://{host}:{port}" for host in hosts)}
    if account := next((account for account in settings.accounts if account.rights is Rights.APPLICATION), None):
        variables["RMQCLUSTER_USER"] = account.name
        say_left_out("RMQCLUSTER_PASSWORD", f"Set it to the password of {account.name}")
    else:
        say_left_out("RMQCLUSTER_USER", "For an account, give the members MQ_APP1_USER and MQ_APP1_PASS")
    variables[table.VHOST.name] = settings.vhost
    if settings.tls.is_on and settings.tls.ca:
        variables[table.TLS_CA.name] = str(settings.tls.ca)
    return variables


def consoles(target: HostsTarget) -> tuple[list[str], list[str]]:
    """Return two lists of lines: the running members' management consoles, and notes on the login and status pages."""
    members = {short_name(member.node): member for member in read_status(target.session).members if member.running}
    settings = target.session.settings
    notes = ["user MQ_ADMIN_USER, password MQ_ADMIN_PASS in the members' settings"]
    if settings.default_account:
        notes = ["user RABBITMQ_DEFAULT_USER, password RABBITMQ_DEFAULT_PASS, as at the cluster's first start"]
    if settings.http_login:
        notes.append("for a page: any user, password RMQCLUSTER_HTTP_TOKEN")
    lines = []
    for name, member in members.items():
        if member.management:
            lines.append(f"{name}  {'https' if member.tls == TlsMode.ONLY.value else 'http'}://{member.management}/")
        if member.http:
            notes.append(f"page of {name}  {_page(settings, member.http, member.tls)}")
    return lines, notes


def _page(settings: Settings, address: str, tls: str | None) -> str:
    """Return the URL of a member's status page. A login goes to the login port if there is one, which has TLS."""
    if not (settings.http_login and settings.http_login_port and settings.http_token):
        return f"http://{address}/"
    scheme = "https" if tls in (TlsMode.BOTH.value, TlsMode.ONLY.value) else "http"
    return f"{scheme}://{address.rpartition(':')[0]}:{settings.http_login_port}/"
