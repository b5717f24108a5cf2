"""What the demo and plain hosts have in common: this process can reach their Redis and brokers."""

from typing import TypeVar

import click

from rmqcluster.backups.reading import site
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.cli.deployment import ClusterDeployment
from rmqcluster.cli.watch.queues import queues
from rmqcluster.cli.watch.status import status
from rmqcluster.errors import (
    StoreUnavailable,
)
from rmqcluster.operate.queue_listing import list_queues
from rmqcluster.operate.targets.local import LocalTarget

Target = TypeVar("Target", bound=LocalTarget)


class LocalDeployment(ClusterDeployment[Target]):
    """A deployment whose commands all run in this process."""

    def queue_names(self) -> list[tuple[str, str]]:
        try:
            view = self.target.session.store.snapshot()
        except StoreUnavailable:
            view = None  # the brokers can list their queues without Redis
        return [(queue.vhost, queue.name) for queue in list_queues(self.target.session, view).queues]

    def task_database(self) -> TaskDatabase | str:
        return site.local_database(self.target.session)

    def show_brokers(self) -> int:
        """Print `status` and then `queues`, and return the exit code."""
        context = click.get_current_context()
        status_code: int = context.invoke(status)
        click.echo("")
        queues_code: int = context.invoke(queues)
        return status_code or queues_code
