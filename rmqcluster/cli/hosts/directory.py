"""`init --hosts`, which writes the directory from which `up` deploys a cluster to hosts. It contacts none of them."""

import secrets
from collections.abc import Mapping
from pathlib import Path

import click

from rmqcluster import assets
from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import UP, shell_word
from rmqcluster.base.config import env_file, table
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.demo.passed_on import OF_NEW_DEMO
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.project import CLUSTER_ID, REDIS_ON, TLS, HostsProject, host_of, members
from rmqcluster.deploy.rollout.model import COOKIE, SIZES
from rmqcluster.deploy.swarm.project import environment, gitignore, init_choices, without_tasks
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.targets.choice import observe

_SHIPPED = (layout.CONF, layout.PLUGINS, layout.DEFINITIONS)
_SECRETS = (COOKIE, table.REDIS_PASS.name, table.HTTP_TOKEN.name, "MQ_ADMIN_PASS", "MQ_APP1_PASS")
_TEMPLATE = f"""\
# The cluster's settings and secrets. Restore points have a sealed copy, which only backup.key opens.
# Add any setting of a member here, then run `rmqcluster up`.

# The members' hosts, as ssh knows them: HOST or USER@HOST.
{HOSTS_VARIABLE}=
# The one of them that runs Redis. For a Redis of your own, set REDIS_HOST or REDIS_URL instead.
{REDIS_ON}=
# Ties the hosts to this directory and its copies. Do not change it.
{CLUSTER_ID}=
# 1, both or 0.
TLS=
# Virtual hosts whose durable queues become quorum queues: names with commas, all or none.
{table.QUORUM_VHOSTS.name}=
# The status page and all metrics need a login: see docs/http.md. The second port has TLS, if that is on.
{table.HTTP_LOGIN.name}=true
{table.HTTP_LOGIN_PORT.name}=15681
# A restore point every minute. They stay on the hosts unless BACKUP_TO names s3://…, sftp://… or a directory.
{table.BACKUP.name}=1

MQ_ADMIN_USER=admin
MQ_ADMIN_PASS=
MQ_APP1_USER=app1
MQ_APP1_PASS=
MQ_APP1_VHOST=app1

"""


def write_files(place: Path, typed_hosts: str, *, overwrite: bool, settings: Mapping[str, str]) -> None:
    """Write a new cluster's files into `place`, or add the hosts to the `.env` of a member that is there.

    `settings` are what the other options of `init` stand for. Those that turn off parts of a stack are not needed here.
    """
    try:
        hosts = members(typed_hosts)
    except ValueError as allowed:
        raise WrongArgument(f"--hosts is not valid; give {allowed}. Nothing was done") from None
    if len(hosts) not in SIZES:
        raise WrongArgument(f"a cluster has 1, 3, 5 or 7 members, and --hosts names {len(hosts)}. Nothing was done")
    if observe(place, {}).is_of_stack:
        raise OperationRefused(f"{place} is the directory of a stack. Nothing was done. Give another one")
    dotenv = place / layout.ENV
    choices = {HOSTS_VARIABLE: ",".join(f"{name}={host}" if name else host for host, name in hosts.items())}
    choices |= {name: settings[name] for name in (TLS, table.QUORUM_VHOSTS.name) if name in settings}
    try:
        is_new = not dotenv.exists()
        if not is_new:
            _complete(dotenv, choices)
        place.mkdir(parents=True, exist_ok=True)
        # A cluster that is taken over must not get files that it has run without.
        written = [name for name in _SHIPPED if overwrite or (is_new and not (place / name).exists())]
        for name in written:
            (place / name).write_bytes(without_tasks.files(settings).get(name) or (assets.ROOT / name).read_bytes())
        if is_new:
            values = {name: secrets.token_urlsafe(environment.SECRET_BYTES) for name in (CLUSTER_ID, *_SECRETS)}
            values |= {name: value.lower() for name, value in OF_NEW_DEMO.items()}
            values |= {REDIS_ON: host_of(next(iter(hosts))), **init_choices.PRODUCTION, **choices}
            write_file(dotenv, env_file.with_values(_TEMPLATE.encode(), layout.ENV, values))
    except OSError as error:
        raise OperationRefused(f"the files cannot be written: {error}") from error
    click.echo(f"written to {place}: {', '.join([layout.ENV, *written])}")
    for line in gitignore.protect(place, {}):
        click.echo(line)
    change_directory = "" if place.resolve() == Path.cwd() else f"cd {shell_word(str(place))} && "
    click.echo(f"Install RabbitMQ on the hosts if they lack it, then: {change_directory}{UP}")


def _complete(dotenv: Path, choices: dict[str, str]) -> None:
    """Add the hosts and an ID to an existing `.env`. Raises OperationRefused if a setting would change."""
    present = {HOSTS_VARIABLE: choices[HOSTS_VARIABLE], **HostsProject.read(dotenv.parent).variables}
    if not present.keys() & set(table.ERLANG_COOKIE.names):
        raise OperationRefused(f"{dotenv} is not a cluster's: it has no {COOKIE}. Nothing was done. Give another DIR")
    if unmet := [f"{name}={shell_word(value)}" for name, value in choices.items() if present.get(name) != value]:
        raise OperationRefused(
            f"{dotenv} exists, and init never changes its settings. Nothing was done. "
            f"Set {' and '.join(unmet)} in it yourself"
        )
    environment.set_values(dotenv, choices)
    environment.complete(dotenv, [CLUSTER_ID])
