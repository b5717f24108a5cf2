"""Decorators that give a command its cluster, and helpers that print its result.

There are two kinds of command that act on a cluster:

- With `command_options`, it needs the cluster's network, and gets a `Session`. For a stack, it runs inside one of the
  stack's containers, unless it gives a function `on_stack` to run in its place.
- With `target_options`, it needs this host's files or Docker engine, and gets a `ClusterTarget`. It always runs on this
  host.

`over_ssh.py` says what each kind does for hosts that `up` deploys.
"""

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast

import click

from rmqcluster.cli import forwarding, over_ssh
from rmqcluster.cli.named_cluster import STACK_OPTION, current_target, demo_option, stack_option
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.releases import refuse_old
from rmqcluster.errors import BrokerUnavailable, ExitCode, NotRunning, StoreUnavailable
from rmqcluster.operate.session import Session as Session
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.operate.targets.local import LocalTarget
from rmqcluster.operate.targets.over_ssh import SshTarget

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

F = TypeVar("F", bound=Callable[..., Any])
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
# These commands only read or stop a cluster, or work on this host's files. So its members may be of any release.
FOR_ANY_RELEASE = frozenset(
    {"status", "health", "top", "queues", "history", "logs", "wait", "explain", "bundle", "monitor", "ui", "shell"}
    | {"down", "clean", "kill", "init", "build", "render", "env", "haproxy"}
)


def target_options(endpoint: Endpoint = Endpoint.REDIS) -> Callable[[F], F]:
    """Return a decorator that adds `--demo` and `--stack`, and passes the `ClusterTarget` as the first argument.

    `endpoint` is the kind of server that the command connects to, whose settings help to choose the cluster.
    """

    def decorate(function: F) -> F:
        def with_target(*args: Any, **options: Any) -> Any:
            target = _supported_target(endpoint)
            if isinstance(target, SshTarget):
                over_ssh.refuse_unless_built()
            return _with_start_advice(target, lambda: function(target, *args, **options))

        return _choosing(with_target, function)

    return decorate


def command_options(
    endpoint: Endpoint = Endpoint.REDIS, on_stack: Callable[..., int] | None = None
) -> Callable[[F], F]:
    """Return a decorator that adds `--demo`, `--stack` and `--json`, and passes a `Session` as the first argument.

    For a stack, the same command line runs in one of its containers instead, with copies of the files that it names. A
    command that has to do more than that gives `on_stack`, which is called on this host with the `StackTarget` in place
    of the session. `endpoint` is as for `target_options`.
    """

    def decorate(function: F) -> F:
        def with_session(*args: Any, **options: Any) -> Any:
            target = _supported_target(endpoint)
            if isinstance(target, LocalTarget):
                return _with_start_advice(target, lambda: function(target.session, *args, **options))
            if isinstance(target, SshTarget):
                return over_ssh.forward(target, endpoint)
            if on_stack is not None:
                return on_stack(target, *args, **options)
            arguments = forwarding.command_line(click.get_current_context())
            part = "scheduler" if endpoint is Endpoint.DATABASE else "rabbitmq"
            return forwarding.forward(cast("StackTarget", target), arguments, part)

        return json_option(_choosing(with_session, function))

    return decorate


def _supported_target(endpoint: Endpoint) -> ClusterTarget:
    """Return the command's cluster. Raises OperationRefused if its members are too old for this command."""
    target = current_target(endpoint)
    if click.get_current_context().find_root().invoked_subcommand not in FOR_ANY_RELEASE:
        refuse_old(target.running_releases(), target.hosting)
    return target


def _with_start_advice(target: ClusterTarget, command: Callable[[], Any]) -> Any:
    """Run the command. If it cannot reach the cluster because that is stopped, end by saying how to start it."""
    try:
        result = command()
    except (BrokerUnavailable, StoreUnavailable) as error:
        if advice := target.how_to_start():
            raise NotRunning(f"{error}\n{advice}") from error
        raise
    if result == ExitCode.UNREACHABLE and (advice := target.how_to_start()):
        warn(advice)
    return result


def _choosing(wrapper: Callable[..., Any], function: F) -> F:
    """Give `wrapper` the name, help and click parameters of `function`, and add `--demo` and `--stack` to it.

    A command that declares its own `--stack`, as `status` does, keeps that.
    """
    wrapper.__name__ = function.__name__
    wrapper.__doc__ = function.__doc__
    parameters = list(getattr(function, "__click_params__", []))
    wrapper.__click_params__ = parameters  # type: ignore[attr-defined]
    has_own_stack_option = any(STACK_OPTION in parameter.opts for parameter in parameters)
    return cast(F, demo_option(wrapper if has_own_stack_option else stack_option(wrapper)))


def echo_json(document: object, *, indent: int | None = 2) -> None:
    click.echo(json.dumps(document, indent=indent))


def echo_result(as_json: bool, document: object, text: str) -> int:
    """Print a command's result, as the JSON `document` or as `text`, and return the exit code for success."""
    echo_json(document) if as_json else click.echo(text)
    return int(ExitCode.OK)


def warn(*lines: str) -> None:
    """Print these lines on standard error."""
    say("\n".join(lines), err=True)
