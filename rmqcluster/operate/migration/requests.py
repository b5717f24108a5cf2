"""Dispatches the requests of the `migrate` command to their handlers.

The handlers need the members' network. On Swarm they therefore run in a container, away from the terminal, so requests
and answers are JSON. Each request may be killed at any point, and repeated.
"""

from typing import Any

from rmqcluster.access.session import Session
from rmqcluster.base.text import Say
from rmqcluster.operate.migration.ending import abort, finish
from rmqcluster.operate.migration.run import MigrationRequest, MigrationRun
from rmqcluster.operate.migration.starting import name_source, plan, show, start

_VERBS = {"source": name_source, "plan": plan, "start": start, "show": show, "finish": finish, "abort": abort}


def answer(session: Session, request: MigrationRequest, say: Say) -> dict[str, Any]:
    """Handle the request, and return its answer, whose "text" is for the terminal. `say` gets a line for each step."""
    return _VERBS[request.verb](MigrationRun(session, request, say))
