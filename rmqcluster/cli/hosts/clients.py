"""Works out an application's settings for `env` and `up`, from the directory of hosts that `up` deploys over ssh."""

import json
from pathlib import Path
from urllib.parse import quote

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.cli import connecting
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.connecting import ClientAccess
from rmqcluster.deploy.hosts import certificates, layout
from rmqcluster.deploy.hosts.project import HostsProject, host_of
from rmqcluster.deploy.swarm.project import wanted

USER = "MQ_APP1_USER"
PASSWORD = "MQ_APP1_PASS"  # noqa: S105 - the name of a variable
OWN_VHOST = "MQ_APP1_VHOST"


def environment(project: HostsProject) -> AppEnvironment:
    """Return an application's settings, and say which ones are left out."""
    settings: AppEnvironment = {table.SERVERS.name: ",".join(_servers(project))}
    if user := project.variables.get(USER):
        settings[table.CLIENT_USER.name] = user
        if password := _password(project):
            settings[table.CLIENT_PASSWORD.name] = ReadByShell(f'"{password}"')
        else:
            say_left_out(table.CLIENT_PASSWORD.name, f"Set it to the value of {PASSWORD}")
    else:
        say_left_out(table.CLIENT_USER.name, f"For an account, set {USER} and {PASSWORD} in .env")
    settings[table.VHOST.name] = _reader(project).value(table.VHOST)
    if project.tls is not TlsMode.OFF and project.has_own_certificates:
        say_left_out(table.TLS_CA.name, "Set it to a copy of your CA's certificate")
    elif project.tls is not TlsMode.OFF:
        settings[table.TLS_CA.name] = certificates.ca_file(project)
    return settings | access(project).environment()


def access(project: HostsProject) -> ClientAccess:
    """Return how the first application reaches each member. It has no URL if `.env` has no such account."""
    user = project.variables.get(USER, "")
    login = f"{quote(user, safe='')}:{_password(project) or f'<{PASSWORD}, percent-encoded>'}"
    vhost = quote(project.variables.get(OWN_VHOST) or _reader(project).value(table.VHOST), safe="")
    urls = [f"{server.replace('://', f'://{login}@')}/{vhost}" for server in _servers(project) if user]
    if project.tls is TlsMode.OFF or project.has_own_certificates:
        return ClientAccess(urls)
    ca = Path(certificates.ca_file(project)).absolute()
    trust_file = connecting.trust_file(ca, project.directory / certificates.DIRECTORY)
    if project.provides_certificate:
        return ClientAccess(urls, trust_file)
    # Each member has its own names here, so Celery is told to accept no other CA instead.
    return ClientAccess(urls, trust_file, json.dumps({"ca_certs": str(ca)}, ensure_ascii=False))


def _servers(project: HostsProject) -> list[str]:
    """Return the members' URLs, without a login. The hosts have the names that ssh is given."""
    scheme, setting = ("amqp", table.NODE_PORT) if project.tls is TlsMode.OFF else ("amqps", table.AMQPS_PORT)
    port = _reader(project).value(setting)
    hosts = [f"[{host}]" if ":" in host else host for host in map(host_of, project.hosts)]
    return [f"{scheme}://{host}:{port}" for host in hosts]


def _password(project: HostsProject) -> str | None:
    """Return shell code that reads the application's password from `.env`, if there is such code."""
    as_stack = wanted.Project(project.directory, project.variables)
    dotenv = (project.directory / layout.ENV).absolute()
    return wanted.shell_reading(as_stack, dotenv, PASSWORD) if project.variables.get(PASSWORD) else None


def _reader(project: HostsProject) -> Reader:
    return Reader(project.variables, None, lenient=True)
