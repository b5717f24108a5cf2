"""Works out where a stack's clients connect, for `env` and the end of `up`."""

import hashlib
import os
from pathlib import Path
from shlex import quote

from rmqcluster.base.commands import UP
from rmqcluster.base.config import table
from rmqcluster.base.steps import to_paste
from rmqcluster.broker.conf.haproxy import AMQP, listener_name
from rmqcluster.cli import connecting
from rmqcluster.cli.app_environment import AppEnvironment, ReadByShell, say_left_out
from rmqcluster.cli.connecting import ClientAccess
from rmqcluster.cli.swarm.opening import project_to_deploy
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.swarm.deploy import report, tls
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import PROXY
from rmqcluster.deploy.swarm.project import app_settings, tls_stages, wanted
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS
from rmqcluster.deploy.swarm.project.proxy_wiring import OWN_HOST
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.operate.targets.stack import StackTarget

TRUST_FILE_IN_CONTAINER = "/rmqcluster-ca.pem"


def closing(engine: Engine, project: Project) -> str:
    """Return the end of the output of `up`: the consoles, how to connect, and reminders about backups and TLS."""
    outside = from_outside(engine, project)
    consoles = report.consoles(engine, project.stack)
    lines = [f"Management consoles:  {'  '.join(consoles)}"] if consoles else []
    lines += [connecting.ui_notice(), _for_service(project, outside.trust_file)]
    if outside.urls:
        lines += outside.paragraphs()
    else:
        lines.append(_for_container(project, outside.trust_file))
        lines += [connecting.celery_notice(outside.celery_options)] if outside.trust_file else []
        lines.append(f"For clients outside Docker, set PUBLISH=1 in .env, and type:  {UP}")
    lines += [project.backups.setup.closing_line()] if project.backups else []
    return "\n".join([*lines, *tls_stages.reminders(project.tls)])


def from_outside(engine: Engine, project: Project) -> ClientAccess:
    """Return the published addresses of the proxies, or else of the members. There may be none."""
    listener = listener_name(AMQP, is_tls=project.uses_tls)
    proxies = report.published_by_proxy(engine, project.stack).get(listener, [])
    verifiable = [address for address in proxies if tls.is_named_by_all_members(project, address.rpartition(":")[0])]
    addresses = verifiable or [address for _, address in report.published(engine, project.stack, _port(project))]
    trust_file = connecting.trust_file(tls.ca_file(project), tls.directory(project)) if project.uses_tls else None
    return ClientAccess([_url(project, address) for address in addresses], trust_file)


def _for_service(project: Project, trust_file: Path | None) -> str:
    """Return the options for a Swarm service. It may run on any host, so it gets the CAs as a config.

    That config is not the stack's, because `up` and `down` could not remove it while the service uses it.
    """
    options = _options(project, OWN_HOST, has_trust_file=trust_file is not None)
    if trust_file is None:
        return to_paste("Connect a service with these options of docker service create", options)
    config = f"{project.stack}-ca-{hashlib.sha256(trust_file.read_bytes()).hexdigest()[:8]}"
    return to_paste(
        "Connect a service. Store the CAs once, and give these options to docker service create",
        f"docker config create {config} {quote(str(trust_file))}",
        f"{options} --config source={config},target={TRUST_FILE_IN_CONTAINER}",
    )


def _for_container(project: Project, trust_file: Path | None) -> str:
    options = _options(project, PROXY, has_trust_file=trust_file is not None)
    volume = f" --volume {quote(f'{trust_file}:{TRUST_FILE_IN_CONTAINER}:ro,z')}" if trust_file else ""
    return to_paste("Connect a container on this host with these options of docker run", options + volume)


def _options(project: Project, proxy_name: str, *, has_trust_file: bool) -> str:
    """Return Docker's options for the network and the variables. `proxy_name` is used if the stack has a proxy."""
    url = _url(project, f"{proxy_name if project.has_proxy else tls.ANY_MEMBER}:{_port(project)}")
    variables = [f'{name}="{url}"' for name in ("AMQP_URL", "CELERY_BROKER_URL")]
    variables += [f"{name}={TRUST_FILE_IN_CONTAINER}" for name in connecting.TRUST_VARIABLES if has_trust_file]
    return " ".join([f"--network {project.network}", *(f"--env {variable}" for variable in variables)])


def _url(project: Project, address: str) -> str:
    return wanted.amqp_url(project, wanted.dotenv(project.directory, os.environ), address)


def _port(project: Project) -> int:
    return AMQP_PORTS.tls if project.uses_tls else AMQP_PORTS.plain


def environment(stack: StackTarget) -> AppEnvironment:
    """Return an application's settings for a stack, and say which ones are left out.

    The published addresses are used if there are any, because a shell is rarely inside the stack's network.
    """
    project = project_to_deploy(stack.directory)
    scheme, port = ("amqps", AMQP_PORTS.tls) if project.uses_tls else ("amqp", AMQP_PORTS.plain)
    published = [f"{scheme}://{address}" for _, address in report.published(stack.inside.engine, stack.stack, port)]
    if not published:
        say(f"no member publishes AMQP, so the address works only inside {project.network}. See PUBLISH=1", err=True)
    settings: AppEnvironment = {table.SERVERS.name: ",".join(published) or f"dns+{scheme}://rabbitmq"}
    user, password_variable = wanted.application_login(project)
    settings["RMQCLUSTER_USER"] = user
    if project.variables.get(password_variable) and (
        read_password := wanted.shell_reading(project, stack.dotenv, password_variable)
    ):
        settings["RMQCLUSTER_PASSWORD"] = ReadByShell(f'"{read_password}"')
    else:
        say_left_out("RMQCLUSTER_PASSWORD", f"Set it to the value of {password_variable}")
    settings[table.VHOST.name] = project.vhost
    if project.uses_tls:
        settings[table.TLS_CA.name] = str(tls.ca_file(project))
    settings |= from_outside(stack.inside.engine, project).environment()
    if project.has_tasks:
        say_left_out(table.DATABASE_URL.name, app_settings.how_to_submit(project, stack.dotenv))
    return settings
