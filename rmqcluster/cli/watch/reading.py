"""Reads the status that `status`, `health` and `doctor` share: the cluster, its tasks, and any missing services.

For a stack, those commands run in a container, which cannot ask Swarm. So the rmqcluster on the manager passes what
Swarm knows in hidden options.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import click

from rmqcluster.cli.session import Session
from rmqcluster.cluster.core.overlay import Overlay
from rmqcluster.cluster.status.model import ProxyCount, Status
from rmqcluster.cluster.store import overlay_reports
from rmqcluster.operate.status_sources import read_status, read_tasks

_OPTIONS = (
    click.option(
        "--stopped",
        multiple=True,
        hidden=True,
        help="Report this service as one that Swarm should run, but does not. A command on a manager passes it.",
    ),
    click.option(
        "--swarm-error",
        default="",
        hidden=True,
        help="Report this reason why Swarm could not say which services run. A command on a manager passes it.",
    ),
    click.option(
        "--proxies",
        type=(int, int),
        hidden=True,
        help="Report how many proxies run, and how many should. A command on a manager passes it.",
    ),
    click.option(
        "--overlay",
        type=overlay_reports.decode,
        hidden=True,
        help="Report this state of the overlay network. A command on a manager passes it.",
    ),
)


@dataclass(frozen=True, slots=True)
class ManagerFacts:
    """What only a Swarm manager knows about the stack's services."""

    stopped: tuple[str, ...]  # the services that should run, and do not
    swarm_error: str  # why Swarm could not tell that, or ""
    proxies: ProxyCount | None  # how many proxies run, and how many should
    overlay: Overlay | None = None


def manager_options(function: Callable[..., int]) -> Callable[..., int]:
    """Add the options for what only a Swarm manager knows; the command gets them as `manager`."""

    @functools.wraps(function)
    def with_facts(
        *args: Any,
        stopped: tuple[str, ...],
        swarm_error: str,
        proxies: tuple[int, int] | None,
        overlay: Overlay | None,
        **more: Any,
    ) -> int:
        facts = ManagerFacts(stopped, swarm_error, proxies and ProxyCount(*proxies), overlay)
        return function(*args, manager=facts, **more)

    decorated: Callable[..., int] = with_facts
    for option in _OPTIONS:
        decorated = option(decorated)
    return decorated


def read_everything(
    session: Session, manager: ManagerFacts, *, without_grace: bool = False, ignore_full_queues: bool = False
) -> Status:
    """Read the cluster's status, including the health of its tasks, services and proxies.

    A fault of the tasks normally counts only once it has lasted a while. With `without_grace`, it counts at once.
    """
    task_health = read_tasks(session)
    if without_grace and task_health.report is not None:
        task_health = replace(task_health, report=replace(task_health.report, has_lasted=True))
    if not session.demo:
        return read_status(
            session,
            tasks=task_health,
            stopped_services=manager.stopped,
            swarm_error=manager.swarm_error,
            proxies=manager.proxies,
            overlay=manager.overlay,
            ignore_full_queues=ignore_full_queues,
        )
    from rmqcluster.deploy.demo import layout, proxy, state, tasks

    demo = state.load(layout.default_directory())
    proxy_count = ProxyCount(int(proxy.is_up(demo)), 1) if demo.proxy and proxy.is_installed() else None
    stopped = manager.stopped or tasks.stopped(demo)
    return read_status(
        session,
        tasks=task_health,
        stopped_services=stopped,
        has_unloaded_project=tasks.has_unloaded_project(demo),
        proxies=proxy_count,
        ignore_full_queues=ignore_full_queues,
    )
