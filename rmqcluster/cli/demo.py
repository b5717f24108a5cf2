"""`rmqcluster demo …`: a real cluster and Redis on this machine, without containers."""

import os
import sys
from pathlib import Path

import click

from rmqcluster.cli.hints import say
from rmqcluster.cli.status import status as cluster_status
from rmqcluster.cli.terminal import waiting_for
from rmqcluster.demo import acts, layout, state, upgrade, watch
from rmqcluster.demo.state import ADMIN_USER, HOST, DemoState

HEALTHY_SECONDS = 30.0


@click.group("demo")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path),
    help=f"Where the demo lives; {layout.DEFAULT_DIRECTORY} here, or what {layout.DIRECTORY_VARIABLE} names.",
)
def demo(directory: Path | None) -> None:
    """A real cluster and Redis on this machine, without containers."""
    if directory is not None:
        os.environ[layout.DIRECTORY_VARIABLE] = str(directory)


@demo.command()
@click.option("--nodes", metavar="1|3|5", help="How many members; 3 when the demo is new.")
@click.option("--tasks", is_flag=True, help="With PostgreSQL, a scheduler and two workers.")
@click.option(
    "--rabbitmq",
    envvar="RABBITMQ",
    show_envvar=True,
    metavar="3.13|4.1|4.2|system|auto",
    help="For a new demo: a series from conda-forge, the installed RabbitMQ (default), or auto: 4.2 if possible.",
)
def up(nodes: str | None, tasks: bool, rabbitmq: str | None) -> None:
    """Form the cluster, or start its missing members; ends when all members are confirmed and registered."""
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("all members", say) as tell:
        found = acts.up(link, None if nodes is None else acts.size_of(nodes), tell, with_tasks=tasks, choice=rabbitmq)
    with waiting_for("the first inspection of the queues", say):
        watch.await_healthy(found, HEALTHY_SECONDS)  # the status reports what is missing
    code = _status(as_json=False)
    say("")
    for line in _addresses(found):
        say(line)
    sys.exit(code)


@demo.command()
@click.option("--json", "as_json", is_flag=True, help="The status as JSON.")
def status(as_json: bool) -> None:
    """Show verdict, members, NEXT and DO; the exit code is the verdict's."""
    state.load(layout.default_directory())
    sys.exit(_status(as_json))


@demo.command()
@click.argument("node", default="")
def kill(node: str) -> None:
    """SIGKILL the supervisor and the broker of NODE, and wait until the others have noticed."""
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("the other members", say) as tell:
        acts.kill(link, acts.node_number(node), tell)
    say(f"See it: make demo-status.  Bring it back: make demo-start NODE={acts.node_number(node)}")


@demo.command()
@click.argument("node", default="")
def start(node: str) -> None:
    """Start a killed NODE again and wait until it is a member."""
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("the member", say) as tell:
        acts.start(link, acts.node_number(node), tell)
    _status(as_json=False)


@demo.command()
def down() -> None:
    """Stop everything that the demo started and remove its data."""
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("the end of all processes", say) as tell:
        acts.down(link, tell)
    say("The demo is gone: nothing of it runs, its data is removed.")


def _status(as_json: bool) -> int:
    """The same as `rmqcluster --demo status`."""
    return int(cluster_status.main(["--demo", *(["--json"] if as_json else [])], standalone_mode=False))


def _addresses(found: DemoState) -> list[str]:
    secrets = found.directory / "secrets"
    page, token = f"http://{HOST}:{found.nodes[0].http_port}", secrets / "http"
    urls = [f"amqp://app1:$(cat {secrets / 'application'})@{HOST}:{one.amqp_port}" for one in found.nodes]
    own = [found.settings[name] for name in state.OWN_VHOST if name in found.settings]
    account = f"RMQCLUSTER_USER=app1 RMQCLUSTER_PASSWORD_FILE={secrets / 'application'}"
    servers = ",".join(f"amqp://{HOST}:{one.amqp_port}" for one in found.nodes)
    members = [
        f"{one.name}  http://{HOST}:{one.management_port}/  amqp://{HOST}:{one.amqp_port}/%2Ffog" for one in found.nodes
    ]
    if upgrade.lacks_accounts(found):
        return [*members, f"accounts {ADMIN_USER} and worker1 to worker3; their passwords are in {secrets}"]
    celery = [";".join(f"{url}/{vhost}" for url in urls) for vhost in own]
    return [
        *members,
        f"accounts {ADMIN_USER}, scheduler, worker1 to worker3 and app1; their passwords are in {secrets}",
        f'connect:  export AMQP_URL="{urls[0]}/%2Ffog"',
        *(f'own virtual host, for Celery:  export CELERY_BROKER_URL="{brokers}"' for brokers in celery),
        f"client library:  export RMQCLUSTER_SERVERS={servers} {account}",
        f"live page:  {page}/",
        f'request:  curl -X POST -H "Authorization: Bearer $(cat {token})" {page}/rebalance',
        "next: make demo-status, make demo-kill NODE=2, make demo-start NODE=2, make demo-down",
    ]
