"""`provision`: shows or removes what rmqcluster once provisioned and is no longer configured."""

import click

from rmqcluster.cli.maintain.operation_commands import Mode, carry_out, nothing_to_do, operation_options
from rmqcluster.cli.session import Session, echo_json
from rmqcluster.commands import Command
from rmqcluster.control.request import OperationRequest
from rmqcluster.core.operations import OperationKind
from rmqcluster.core.remarks import NoteKind
from rmqcluster.errors import ExitCode
from rmqcluster.operate.status_sources import read_status


@click.command()
@click.option("--prune", is_flag=True, help="Remove it. A queue that holds messages or has consumers stays.")
@operation_options()
def provision(session: Session, mode: Mode, prune: bool) -> int:
    """Show accounts, permissions and queues that were provisioned once and are no longer configured.

    Configured items are provisioned automatically. What an operator created by hand is never listed.
    """
    view = session.store.snapshot()
    found = [note.what for note in read_status(session).queue_notes if note.kind is NoteKind.LEFTOVERS]
    if not found:
        return nothing_to_do(mode, "there are no leftovers of an earlier configuration")
    if prune:
        follows = (*found, "They are REMOVED; queues only if they are empty and have no consumers.")
        return carry_out(session, mode, view, OperationRequest(OperationKind.PRUNE), follows)
    if mode.as_json:
        echo_json({"leftovers": found})
    else:
        click.echo("\n".join([*found, f"Remove them:  {Command('provision --prune')}"]))
    return int(ExitCode.OK)
