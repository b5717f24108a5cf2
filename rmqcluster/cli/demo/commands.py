"""`rmqcluster demo …`: a real cluster and Redis on this machine, without containers."""

import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.commands import DEMO, DemoCommand
from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.table import QUORUM_VHOSTS
from rmqcluster.base.steps import to_paste
from rmqcluster.cli.demo import app as demo_app
from rmqcluster.cli.demo import changes as demo_rollout
from rmqcluster.cli.demo.dev import dev
from rmqcluster.cli.named_cluster import current_target, name_demo
from rmqcluster.cli.rollout import PlanOptions, plan_options, rotation_options, size_of, up_options
from rmqcluster.cli.session import F
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cli.watch.status import status as cluster_status
from rmqcluster.deploy.demo import acts, layout, passed_on, plugin_ports, proxy, state, tasks, tls, upgrade, watch
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.state import ADMIN_USER, HOST, DemoState, NodeState
from rmqcluster.errors import WrongArgument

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
    name_demo(click.get_current_context())
    current_target()


demo.add_command(demo_app.app)
demo.add_command(demo_app.env)
demo.add_command(dev)


_SHAPE_OPTIONS = (
    click.option("--nodes", metavar="1|3|5|7", help="How many members the demo has; 3 when it is new."),
    click.option(
        "--tasks/--no-tasks",
        default=None,
        help="With PostgreSQL, a scheduler and two workers; without, they stop and keep their data.  [env var: TASKS]",
    ),
    click.option(
        "--rabbitmq",
        envvar="RABBITMQ",
        show_envvar=True,
        metavar="3.13|4.1|4.2|system|auto",
        help="A series from conda-forge, or the installed RabbitMQ (default of a new demo). auto: what an existing "
        "demo has, else 4.2 if possible.",
    ),
    click.option(
        "--tls",
        "with_tls",
        is_flag=False,
        flag_value="1",
        envvar="TLS",
        show_envvar=True,
        metavar="[1|both|0]",
        help="Encrypt everything; both keeps the plain ports open. A running demo reaches 1 or 0 by way of both, so "
        "that takes two runs.",
    ),
    click.option(
        "--quorum-vhosts",
        envvar=QUORUM_VHOSTS.name,
        show_envvar=True,
        metavar="NAMES|all|none",
        help="Virtual hosts whose durable queues become quorum queues, also the existing ones.",
    ),
)


def shape_options(function: F) -> F:
    """Adds what a stack has in its `.env`. The command passes them on to `requested`."""
    for option in reversed(_SHAPE_OPTIONS):
        function = option(function)
    return function


def requested(
    nodes: str | None, tasks: bool | None, rabbitmq: str | None, with_tls: str | None, quorum_vhosts: str | None
) -> DemoRequest:
    """Raises WrongArgument or ConfigurationError."""
    size = None if nodes is None else size_of(nodes)
    goal = tls.mode_of(with_tls) if with_tls else None
    try:
        safe = None if quorum_vhosts is None else ",".join(parse.vhosts(quorum_vhosts))
    except ValueError as allowed:
        raise WrongArgument(f"--quorum-vhosts: give {allowed}") from None
    with_tasks, settings = _tasks_variable() if tasks is None else tasks, passed_on.requested(os.environ)
    return DemoRequest(size, rabbitmq, with_tasks, tls=goal, quorum_vhosts=safe, settings=settings)


@demo.command()
@shape_options
@up_options
def up(options: PlanOptions, **shape: Any) -> int:
    """Form the cluster, start its missing parts, or roll out what has changed.

    Edit rabbitmq.conf, definitions.json or enabled_plugins in the demo's directory, or name another size or RabbitMQ.
    An interrupted change continues when this runs again.
    """
    return bring_up(requested(**shape), options)


@demo.command()
@click.argument("size", metavar="1|3|5|7")
@plan_options
def scale(size: str, options: PlanOptions) -> int:
    """Add or remove members; the same as `up --nodes` on an existing demo."""
    return resize(size, options)


def resize(size: str, options: PlanOptions) -> int:
    request = DemoRequest(size_of(size))
    state.load(layout.default_directory())
    return bring_up(request, options)


@demo.command()
@plan_options
def restart(options: PlanOptions) -> int:
    """Restart the members as they are, one after the other, each when the last has caught up."""
    return restart_members(options)


def restart_members(options: PlanOptions) -> int:
    link = layout.default_directory()
    if options.only_plan:
        return demo_rollout.restart(link, options)
    with acts.exclusive(link):
        demo_rollout.restart(link, options)
    return _status(as_json=False)


@demo.command()
@rotation_options
@plan_options
def rotate(names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace secrets while it serves: cookie, accounts, redis, postgres, http-token, certificates, or one variable."""
    return rotate_secrets(names, everything, options)


def rotate_secrets(names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    link = layout.default_directory()
    if options.only_plan:
        return demo_rollout.rotate(link, names, options, everything=everything)
    with acts.exclusive(link):
        demo_rollout.rotate(link, names, options, everything=everything)
    return _status(as_json=False)


def _tasks_variable() -> bool | None:
    text = os.environ.get("TASKS", "")
    try:
        return parse.boolean(text) if text.strip() else None
    except ValueError as error:
        raise WrongArgument(f"TASKS has to be {error}") from None


def bring_up(request: DemoRequest, options: PlanOptions) -> int:
    link, request = layout.default_directory(), replace(request, remove_leftovers=options.remove_leftovers)
    if options.only_plan:
        return (
            demo_rollout.up(link, request, options) if acts.is_there(link) else demo_rollout.new(link, request, options)
        )
    with acts.exclusive(link):
        if acts.is_there(link):
            demo_rollout.up(link, request, options)
        else:
            with waiting_for("all members", say) as tell:
                mode = request.tls or TlsMode.OFF
                acts.up(
                    link,
                    request.size,
                    tell,
                    with_tasks=bool(request.tasks),
                    choice=request.rabbitmq,
                    mode=mode,
                    quorum_vhosts=request.quorum_vhosts or "",
                    settings=request.settings,
                )
        found = state.load(link)
    code = _settled_status(found)
    for paragraph in (*_addresses(found), *tls.remaining(request.tls, found.tls)):
        say(f"\n{paragraph}")
    return code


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
    kill_member(node)


def kill_member(node: str) -> None:
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("the other members", say) as tell:
        acts.kill(link, acts.node_number(node), tell)
    say(to_paste("See it", str(DemoCommand("status"))))
    say(to_paste("Bring it back", str(DemoCommand(f"start {acts.node_number(node)}"))))


@demo.command()
@click.argument("node", default="")
def start(node: str) -> None:
    """Start a killed NODE again and wait until it is a member."""
    start_member(node)


def start_member(node: str) -> None:
    link = layout.default_directory()
    with waiting_for("the member", say) as tell:
        found = acts.start_or_await(link, acts.node_number(node), tell)
    _settled_status(found)


@demo.command()
def down() -> None:
    """Stop everything that the demo started and remove its data."""
    link = layout.default_directory()
    with acts.exclusive(link), waiting_for("the end of all processes", say) as tell:
        acts.down(link, tell)
    say("The demo is gone: nothing of it runs, its data is removed.")


def _settled_status(found: DemoState) -> int:
    """The last inspection of the queues may be from before a member's start."""
    if acts.is_running(found):
        with waiting_for("an inspection of the queues", say):
            watch.await_healthy(found, HEALTHY_SECONDS)  # the status reports what is missing
    return _status(as_json=False)


def _status(as_json: bool) -> int:
    """The same as `rmqcluster --demo status`."""
    return int(cluster_status.main(["--demo", *(["--json"] if as_json else [])], standalone_mode=False))


def _member_line(one: NodeState, mode: TlsMode) -> str:
    """It has no AMQP URL: a reader would copy that, and it would lack the login."""
    plain = f"http://{HOST}:{one.management_port}/  AMQP port {one.amqp_port}"
    encrypted = f"https://{HOST}:{one.management_tls_port}/  AMQPS port {one.amqps_port}"
    urls = {TlsMode.OFF: plain, TlsMode.BOTH: f"{encrypted}  {plain}", TlsMode.ONLY: encrypted}
    return f"{one.name}  {urls[mode]}"


def _addresses(found: DemoState) -> list[str]:
    """Return the paragraphs that end the output of `up`: the members, how to connect, and what to try next."""
    secrets = found.directory / "secrets"
    if upgrade.lacks_accounts(found):
        return [_members(found), f"Accounts: {ADMIN_USER} and worker1 to worker3. Their passwords are in {secrets}"]
    return [
        _members(found),
        f"Accounts: {ADMIN_USER}, scheduler, worker1 to worker3 and app1. Their passwords are in {secrets}",
        _how_to_connect(found),
        _what_to_try(found),
    ]


def _members(found: DemoState) -> str:
    lines = [_member_line(member, found.tls_in_use) for member in found.nodes]
    lines += plugin_ports.address_lines(found)
    notes = []
    if proxied := proxy.addresses(found):
        ports = (f"{name.upper()} port {found.proxy_ports[name]}" for name in proxied)
        lines.append(f"proxy, to any member:  {'  '.join(ports)}")
    elif not proxy.is_installed():
        why = "The URL below reaches only the first member. For one that fails over, install haproxy, then run"
        notes.append(to_paste(why, str(DEMO)))
    if found.tls_in_use is not TlsMode.OFF:
        notes.append(f"Browsers and clients have to trust {found.tls_file('ca')}")
    return "\n".join([to_paste("Members, with their management consoles", *lines), *notes])


def _how_to_connect(found: DemoState) -> str:
    password_file = found.directory / "secrets" / "application"
    mode = found.tls_in_use
    addresses = [member.amqp_address(mode) for member in found.nodes]
    scheme = "amqp" if mode is TlsMode.OFF else "amqps"
    proxied = proxy.addresses(found)
    entrances = [f"{scheme}://{proxied[scheme]}"] if scheme in proxied else addresses
    urls = [entrance.replace("://", f"://app1:$(cat {password_file})@") for entrance in entrances]
    own_vhosts = [found.settings[name] for name in state.OWN_VHOST if name in found.settings]
    any_client = f'export AMQP_URL="{urls[0]}/{own_vhosts[0] if own_vhosts else "%2Ffog"}"'
    library = f"export RMQCLUSTER_SERVERS={','.join(addresses)} RMQCLUSTER_USER=app1"
    library += f" RMQCLUSTER_PASSWORD_FILE={password_file}"
    if mode is not TlsMode.OFF:
        any_client += f" SSL_CERT_FILE={found.tls_file('ca')}"
        library += f" RMQCLUSTER_TLS_CA={found.tls_file('ca')}"
    ways = [to_paste("Connect any AMQP client", any_client)]
    for vhost in own_vhosts:
        brokers = ";".join(f"{url}/{vhost}" for url in urls)
        ways.append(to_paste("Connect Celery", f'export CELERY_BROKER_URL="{brokers}"'))
    ways.append(to_paste("Connect rmqcluster's client library", library))
    return "\n".join(ways)


def _what_to_try(found: DemoState) -> str:
    page = f"http://{HOST}:{found.nodes[0].http_port}"
    token = found.directory / "secrets" / "http"
    victim = min(2, found.size)
    failure = (str(DemoCommand(words)) for words in (f"kill {victim}", "status", f"start {victim}"))
    request = f'curl -X POST -H "Authorization: Bearer $(cat {token})" {page}/rebalance'
    edit = f"Edit rabbitmq.conf, definitions.json or enabled_plugins in {found.directory}, then apply that"
    ideas = [
        to_paste("Open the live status page", f"{page}/"),
        to_paste("Kill a member, look at the cluster, and bring the member back", *failure),
    ]
    if tasks.are_wanted(found):
        ideas.append(to_paste("Run your functions", str(DemoCommand("app MODULE"))))
    ideas += [
        to_paste(edit, str(DEMO)),
        to_paste("Request an operation over HTTP", request),
        to_paste("Stop the demo and remove its data", str(DemoCommand("clean"))),
    ]
    return "\n".join(ideas)
