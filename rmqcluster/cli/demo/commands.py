"""The commands' work on the demo, which is a real cluster with Redis on this machine, without containers."""

import os
from dataclasses import replace

import click

from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.table import QUORUM_VHOSTS
from rmqcluster.base.steps import to_paste
from rmqcluster.cli import connecting
from rmqcluster.cli.demo import app as demo_app
from rmqcluster.cli.demo import changes as demo_rollout
from rmqcluster.cli.rollout import PlanOptions, size_of
from rmqcluster.cli.session import F
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cli.watch.status import status as cluster_status
from rmqcluster.deploy.demo import acts, layout, passed_on, proxy, state, tasks, tls, upgrade, watch
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.state import HOST, DemoState
from rmqcluster.errors import ExitCode, WrongArgument

HEALTHY_SECONDS = 30.0  # how long to wait for a healthy cluster before its status is printed anyway


_SHAPE_OPTIONS = (
    click.option(
        "--nodes", metavar="1|3|5|7", help="Run the demo with this many members. A new demo has 3 by default."
    ),
    click.option(
        "--tasks/--no-tasks",
        default=None,
        help="Also run PostgreSQL, a scheduler and two workers. --no-tasks stops them, and keeps their data.  [env "
        "var: TASKS]",
    ),
    click.option(
        "--rabbitmq",
        envvar="RABBITMQ",
        show_envvar=True,
        metavar="3.13|4.1|4.2|system|auto",
        help="Run this RabbitMQ series from conda-forge. `system` is the installed RabbitMQ, and the default for a "
        "new demo. `auto` keeps what an existing demo has, and otherwise takes 4.3 or 4.2 if possible.",
    ),
    click.option(
        "--tls",
        "with_tls",
        is_flag=False,
        flag_value="1",
        envvar="TLS",
        show_envvar=True,
        metavar="[1|both|0]",
        help="Encrypt all connections. With `both`, the plain ports stay open too. A running demo has to pass "
        "through `both` on its way to 1 or 0, so that change takes two runs.",
    ),
    click.option(
        "--quorum-vhosts",
        envvar=QUORUM_VHOSTS.name,
        show_envvar=True,
        metavar="NAMES|all|none",
        help="Make the durable queues of these virtual hosts quorum queues, including those that exist already. A new "
        "demo has `all`.",
    ),
)


def shape_options(function: F) -> F:
    """Add the options that say what the demo consists of, such as `--nodes` and `--tls`.

    A stack has these settings in its `.env`. The command passes their values on to `requested`.
    """
    for option in reversed(_SHAPE_OPTIONS):
        function = option(function)
    return function


def requested(
    nodes: str | None, tasks: bool | None, rabbitmq: str | None, with_tls: str | None, quorum_vhosts: str | None
) -> DemoRequest:
    """Build a `DemoRequest` from the values of `shape_options`, and from the environment.

    Raises WrongArgument or ConfigurationError for an invalid value.
    """
    size = None if nodes is None else size_of(nodes)
    tls_mode = tls.mode_of(with_tls) if with_tls else None
    try:
        vhost_list = None if quorum_vhosts is None else ",".join(parse.vhosts(quorum_vhosts))
    except ValueError as allowed:
        raise WrongArgument(f"--quorum-vhosts: give {allowed}") from None
    with_tasks = _tasks_variable() if tasks is None else tasks
    settings = passed_on.requested(os.environ)
    return DemoRequest(size, rabbitmq, with_tasks, tls=tls_mode, quorum_vhosts=vhost_list, settings=settings)


def resize(size: str, options: PlanOptions) -> int:
    """Grow or shrink the existing demo to `size` members, and return the exit code."""
    request = DemoRequest(size_of(size))
    state.load(layout.default_directory())  # raises if there is no demo
    return bring_up(request, options)


def restart_members(options: PlanOptions) -> int:
    """Restart the demo's members one at a time, print the status, and return its exit code.

    With `--plan`, only the plan is printed.
    """
    demo_path = layout.default_directory()
    if options.only_plan:
        return demo_rollout.restart(demo_path, options)
    with acts.exclusive(demo_path):
        demo_rollout.restart(demo_path, options)
    return _status(as_json=False)


def rotate_secrets(names: tuple[str, ...], everything: bool, options: PlanOptions) -> int:
    """Replace the demo's named secrets, or with `everything` all, print the status, and return its exit code.

    With `--plan`, only the plan is printed.
    """
    demo_path = layout.default_directory()
    if options.only_plan:
        return demo_rollout.rotate(demo_path, names, options, everything=everything)
    with acts.exclusive(demo_path):
        demo_rollout.rotate(demo_path, names, options, everything=everything)
    return _status(as_json=False)


def _tasks_variable() -> bool | None:
    """Return the environment variable TASKS as a boolean, or None if it is unset or blank."""
    text = os.environ.get("TASKS", "")
    try:
        return parse.boolean(text) if text.strip() else None
    except ValueError as error:
        raise WrongArgument(f"TASKS has to be {error}") from None


def bring_up(request: DemoRequest, options: PlanOptions) -> int:
    """Create the demo, or roll out the request to the existing one. Then print its status and how to use it.

    Returns the exit code of `status`, or DEGRADED if only a test message failed. With `--plan`, only the plan is
    printed, and the exit code is the plan's.
    """
    demo_path = layout.default_directory()
    request = replace(request, remove_leftovers=options.remove_leftovers)
    if options.only_plan:
        return (
            demo_rollout.up(demo_path, request, options)
            if acts.is_there(demo_path)
            else demo_rollout.new(demo_path, request, options)
        )
    with acts.exclusive(demo_path):
        existed = acts.is_there(demo_path)
        rollout_code = int(ExitCode.OK)
        if existed:
            rollout_code = demo_rollout.up(demo_path, request, options)
        else:
            with waiting_for("all members", say) as progress:
                mode = request.tls or TlsMode.OFF
                acts.up(
                    demo_path,
                    request.size,
                    progress,
                    with_tasks=bool(request.tasks),
                    choice=request.rabbitmq,
                    mode=mode,
                    quorum_vhosts=request.quorum_vhosts,
                    settings=request.settings,
                )
        demo_state = state.load(demo_path)
    code = max(rollout_code, _settled_status(demo_state))
    if not existed and not demo_rollout.send_first_messages(demo_path):
        code = code or int(ExitCode.DEGRADED)
    say("\n".join(["", *_addresses(demo_state), *tls.remaining(request.tls, demo_state.tls)]))
    return code


def kill_member(node: str) -> None:
    """Kill a member's supervisor and broker, wait until the others have noticed, and suggest what to type next."""
    demo_path = layout.default_directory()
    with acts.exclusive(demo_path), waiting_for("the other members", say) as progress:
        acts.kill(demo_path, acts.node_number(node), progress)
    say(to_paste("See it", str(DemoCommand("status"))))
    say(to_paste("Bring it back", str(DemoCommand(f"start {acts.node_number(node)}"))))


def start_member(node: str) -> None:
    """Start a member, wait until it is back in the cluster, and print the status."""
    demo_path = layout.default_directory()
    with waiting_for("the member", say) as progress:
        demo_state = acts.start_or_await(demo_path, acts.node_number(node), progress)
    _settled_status(demo_state)


def _settled_status(demo_state: DemoState) -> int:
    """Give a running demo time to become healthy, then print its status and return that exit code.

    Without the wait, the status might rest on a queue inspection from before a member's start. Full queues alone do not
    count for the exit code.
    """
    if acts.is_running(demo_state):
        with waiting_for("an inspection of the queues", say):
            if not (watch.await_healthy(demo_state, 0) or demo_rollout.has_only_full_queues(demo_state)):
                watch.await_healthy(demo_state, HEALTHY_SECONDS)  # if it stays unhealthy, the status says why
    code = _status(as_json=False)
    return int(ExitCode.OK) if code == ExitCode.DEGRADED and demo_rollout.has_only_full_queues(demo_state) else code


def _status(as_json: bool) -> int:
    """Run `rmqcluster --demo status`, and return its exit code."""
    return int(cluster_status.main(["--demo", *(["--json"] if as_json else [])], standalone_mode=False))


def _addresses(demo_state: DemoState) -> list[str]:
    """Return the paragraphs that end the output of `up`: where to look, how to connect, and what to try next."""
    lines = [f"Live status page:  http://{HOST}:{demo_state.nodes[0].http_port}/", connecting.ui_notice()]
    if upgrade.lacks_accounts(demo_state):
        return lines
    remark = "" if proxy.is_installed() else " to the first member (to fail over, install haproxy and repeat `up`)"
    lines += demo_app.access(demo_state).paragraphs(remark)
    lines.append(to_paste("See what happens when a member dies", str(DemoCommand(f"kill {min(2, demo_state.size)}"))))
    if tasks.are_wanted(demo_state):
        lines.append(f"Run your functions:  {DemoCommand('app MODULE')}")
    return [*lines, f"Stop the demo and remove its data:  {DemoCommand('clean')}"]
