"""Starts a host's agent (`deploy/hosts/agent.py`), and lets it run the command `survey` itself.

A rollout surveys every second, and a new process for each time would take CPU time from the broker.
"""

import os
import sys
from collections.abc import Mapping, Sequence

from rmqcluster.deploy.hosts import agent, layout
from rmqcluster.deploy.hosts.machine import Machine


class SurveyingMachine(Machine):
    def survey(self, arguments: Sequence[str], variables: Mapping[str, str]) -> bytes:
        """Return the output of `survey` with the member's present settings and these variables."""
        # Imported late, because only a rollout needs them.
        from rmqcluster.access.session import Session
        from rmqcluster.cli.watch.survey import survey_output

        os.chdir(layout.HOME)
        _replace_environment(variables)
        return survey_output(Session(), arguments)


def _replace_environment(variables: Mapping[str, str]) -> None:
    """Drop the variables of the login, which would win over the member's settings."""
    os.environ.clear()
    os.environ.update({**layout.ENVIRONMENT, **variables})


if __name__ == "__main__":
    _replace_environment({})
    agent.serve(SurveyingMachine, call_id=sys.argv[2])
