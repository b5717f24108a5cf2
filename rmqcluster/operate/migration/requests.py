"""Dispatches the requests of the `migrate` command to their handlers.

The handlers need the members' network. On Swarm they therefore run in a container, away from the terminal, so requests
and answers are JSON. Each request may be killed at any point, and repeated. A command of release 0.10 or earlier runs
this module by its name.
"""

from typing import Any

from rmqcluster.base.text import Say
from rmqcluster.operate import framing
from rmqcluster.operate.messages.requests import Operator
from rmqcluster.operate.migration.ending import abort, finish
from rmqcluster.operate.migration.run import MigrationRequest, MigrationRun
from rmqcluster.operate.migration.starting import name_source, plan, show, start
from rmqcluster.operate.session import Session

_VERBS = {"source": name_source, "plan": plan, "start": start, "show": show, "finish": finish, "abort": abort}


def answer(session: Session, request: MigrationRequest, say: Say) -> dict[str, Any]:
    """Handle the request, and return its answer, whose "text" is for the terminal. `say` gets a line for each step."""
    return _VERBS[request.verb](MigrationRun(session, request, say))


def _for_earlier_release(fields: dict[str, Any], operator: Operator) -> dict[str, Any]:
    """Handle a request from a command of release 0.10 or earlier, which expects each line as a write and a progress
    call.
    """

    def say(line: str) -> None:
        operator.write(line.encode())
        operator.progress(0)

    return answer(Session(), MigrationRequest(**fields), say)


if __name__ == "__main__":
    framing.serve(_for_earlier_release)
