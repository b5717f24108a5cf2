"""Works out an application's settings for `env`, from the directory of hosts that `up` deploys over ssh."""

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.cli.app_environment import AppEnvironment, say_left_out
from rmqcluster.deploy.hosts import certificates
from rmqcluster.deploy.hosts.project import HostsProject, host_of


def environment(project: HostsProject) -> AppEnvironment:
    """Return an application's settings, and say which ones are left out. The hosts have the names that ssh is given."""
    reader = Reader(project.variables, None, lenient=True)
    uses_tls = project.tls is not TlsMode.OFF
    scheme = "amqps" if uses_tls else "amqp"
    port = reader.value(table.AMQPS_PORT if uses_tls else table.NODE_PORT)
    hosts = [f"[{host}]" if ":" in host else host for host in map(host_of, project.hosts)]
    settings: AppEnvironment = {table.SERVERS.name: ",".join(f"{scheme}://{host}:{port}" for host in hosts)}
    if user := project.variables.get("MQ_APP1_USER"):
        settings[table.CLIENT_USER.name] = user
        say_left_out(table.CLIENT_PASSWORD.name, "Set it to the value of MQ_APP1_PASS")
    else:
        say_left_out(table.CLIENT_USER.name, "For an account, set MQ_APP1_USER and MQ_APP1_PASS in .env")
    settings[table.VHOST.name] = reader.value(table.VHOST)
    if uses_tls and project.has_own_certificates:
        say_left_out(table.TLS_CA.name, "Set it to a copy of your CA's certificate")
    elif uses_tls:
        settings[table.TLS_CA.name] = certificates.ca_file(project)
    return settings
