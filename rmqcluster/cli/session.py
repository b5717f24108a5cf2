"""Decorators that give a command its cluster.

There are three kinds of command that act on a cluster:

- With `command_options`, it needs the cluster's network, and gets a `Session`. For a stack or for hosts over ssh, it
  runs in a container or on a host.
- With `target_options`, it runs on this host, and gets a `ClusterTarget` to send requests to.
- With `deployment_options`, it runs on this host, and gets the `ClusterDeployment`, because its work differs by kind.
"""

import pkgutil
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast

import click

from rmqcluster.access.session import Session as Session
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli import routes
from rmqcluster.cli.named_cluster import STACK_OPTION, current_target, demo_option, running_command, stack_option
from rmqcluster.deploy.releases import refuse_old
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint

if TYPE_CHECKING:
    from rmqcluster.cli.deployment import AnyDeployment

F = TypeVar("F", bound=Callable[..., Any])
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
# These commands only read or stop a cluster, or work on this host's files. So its members may be of any release.
FOR_ANY_RELEASE = frozenset(
    {"status", "health", "top", "queues", "history", "logs", "wait", "explain", "bundle", "monitor", "ui", "shell"}
    | {"debug", "down", "clean", "kill", "init", "build", "render", "env", "haproxy"}
)


class DeploymentKind(NamedTuple):
    """A kind of deployment. Its class is given by name, so that only the commands that use it import it."""

    deployment_class: str
    route: Callable[[Any, routes.SessionCommand], Any]


KINDS = {
    Hosting.DEMO: DeploymentKind("rmqcluster.cli.demo.deployment:Demo", routes.in_this_process),
    Hosting.HOSTS: DeploymentKind("rmqcluster.cli.local.plain_hosts:PlainHosts", routes.in_this_process),
    Hosting.SSH: DeploymentKind("rmqcluster.cli.hosts.deployment:SshHosts", routes.over_ssh),
    Hosting.SWARM: DeploymentKind("rmqcluster.cli.swarm.deployment:Stack", routes.in_a_container),
}


def deployment_of(target: ClusterTarget) -> "AnyDeployment":
    """Return the deployment of the target's kind. Nothing is contacted."""
    return cast("AnyDeployment", pkgutil.resolve_name(KINDS[target.hosting].deployment_class)(target))


def target_options() -> Callable[[F], F]:
    """Return a decorator that adds `--demo` and `--stack`, and passes the `ClusterTarget` as the first argument."""
    return partial(_passing, lambda target: target)


def deployment_options() -> Callable[[F], F]:
    """Return a decorator that adds `--demo` and `--stack`, and passes the `ClusterDeployment` as the first argument."""
    return partial(_passing, deployment_of)


def _passing(first_argument: Callable[[ClusterTarget], object], function: F) -> F:
    def with_cluster(**options: Any) -> Any:
        target = _supported_target(Endpoint.REDIS)
        return routes.with_start_advice(target, lambda: function(first_argument(target), **options))

    return _choosing(with_cluster, function)


def command_options(
    endpoint: Endpoint = Endpoint.REDIS, on_stack: Callable[..., int] | None = None
) -> Callable[[F], F]:
    """Return a decorator that adds `--demo`, `--stack` and `--json`, and passes a `Session` as the first argument.

    For a stack, the same command line runs in one of its containers instead, with copies of the files that it names. A
    command that has to do more than that gives `on_stack`, which is called on this host with the `StackTarget` in place
    of the session. `endpoint` is the kind of server that the command connects to, whose settings help to choose the
    cluster.
    """

    def decorate(function: F) -> F:
        def with_session(**options: Any) -> Any:
            target = _supported_target(endpoint)
            on_manager = partial(on_stack, **options) if on_stack else None
            command = routes.SessionCommand(partial(function, **options), endpoint, on_manager)
            return KINDS[target.hosting].route(target, command)

        return json_option(_choosing(with_session, function))

    return decorate


def _supported_target(endpoint: Endpoint) -> ClusterTarget:
    """Return the command's cluster. Raises OperationRefused if its members are too old for this command."""
    target = current_target(endpoint)
    if running_command() not in FOR_ANY_RELEASE:
        refuse_old(target.running_releases(), target.hosting)
    return target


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
