"""What `backup` and `restore` share: the options that choose queues, and the means of reaching the cluster."""

from typing import Any

import click

from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.backup.message_requests import BackupMessagesRequest
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.messages.requests import Operator

QUEUES = click.option(
    "--queue", "queues", multiple=True, metavar="NAME", help="Only the messages of this queue. May be repeated."
)
VHOST = click.option("--vhost", metavar="NAME", help="Only the messages of this virtual host.")


def site_of(deployment: AnyDeployment) -> BackupSite:
    """Return the means of reaching this cluster's brokers and its task database."""

    def ask(verb: str, argument: Any) -> Any:
        return deployment.target.ask(BackupRequest(verb, argument))["answer"]

    def ask_about_messages(verb: str, argument: Any, operator: Operator | None) -> Any:
        return deployment.target.ask(BackupMessagesRequest(verb, argument), operator)

    return BackupSite(ask, deployment.task_database, ask_about_messages)
