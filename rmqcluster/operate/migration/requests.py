"""What `migrate` asks of the source and of this cluster. Each request may be killed at any point, and repeated.

It runs where the members are, which on Swarm is not where the terminal is: requests and answers are JSON.
The command line of a release up to 0.10 runs this module by its name.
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
    """With its "text"."""
    return _VERBS[request.verb](MigrationRun(session, request, say))


def _for_earlier_release(fields: dict[str, Any], distant: Operator) -> dict[str, Any]:
    def say(line: str) -> None:
        distant.write(line.encode())
        distant.progress(0)

    return answer(Session(), MigrationRequest(**fields), say)


if __name__ == "__main__":
    framing.serve(_for_earlier_release)
