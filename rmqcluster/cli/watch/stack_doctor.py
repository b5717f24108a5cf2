"""The part of `doctor` that runs on a Swarm manager, before a member's container makes the other checks.

Importing this module needs Docker's SDK.
"""

import os
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from rmqcluster.base.commands import STATUS, Advice, Here
from rmqcluster.base.config.applications import handed
from rmqcluster.base.retry import changes
from rmqcluster.cli.forwarding import has_terminal
from rmqcluster.cli.terminal import say
from rmqcluster.cli.watch.stack_status import may_have_tasks
from rmqcluster.cluster.status.overlay import described
from rmqcluster.deploy.swarm.deploy import overlay
from rmqcluster.deploy.swarm.deploy.health import SWARM_ERROR, service_options, with_overlay
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable
from rmqcluster.deploy.swarm.project import applications, wanted
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_run import SECONDS_VARIABLE
from rmqcluster.operate.targets import stack_commands
from rmqcluster.operate.targets.stack import StackTarget

TOTAL_SECONDS = 24.0  # With the start of both programs, `doctor` then ends within 30 s on a host that is cut off.
MEMBER_SECONDS_MIN = 3.0
SWARM_SECONDS = 5.0  # A manager that is cut off from the others takes 20 s to refuse each request.
SKIPPED = Finding("other checks", Level.UNKNOWN, "skipped, because they would blame Redis and DNS for the overlay")


class ManagerChecks:
    """Call `run`, and then `forward` unless it has found something. Both may raise EngineUnavailable."""

    def __init__(self, target: StackTarget) -> None:
        self._target = target
        self._options: list[str] = []  # for the member
        self._waiting = overlay.Waiting(time.monotonic() + TOTAL_SECONDS, changes(lambda text: say(text, err=True)))

    def run(self) -> list[Finding]:
        """Ask Swarm about the services, and return the findings about the overlay if it is broken.

        It is also a finding if that leaves no time for the other checks.
        """
        with self._target.inside.engine.answering_within(SWARM_SECONDS):
            return self._ask_swarm()

    def _ask_swarm(self) -> list[Finding]:
        inside = self._target.inside
        if inside.engine.is_swarm_silent():
            silence = f"Swarm's managers did not answer within {SWARM_SECONDS:g} s"
            if not any(containers.local(inside.engine, inside.stack, member) for member in MEMBERS):
                raise EngineUnavailable(f"{silence}, and no member runs on this host")
            self._options = [f"{SWARM_ERROR}={silence}"]
            return []
        options = service_options(inside, may_have_tasks(self._target))
        state = overlay.examine(inside, self._waiting)
        if state is not None and state.faults:
            notes = described(state, Here.shell)
            return [*(Finding("overlay", Level.WRONG, note.reason, note.do) for note in notes), SKIPPED]
        if self._waiting.seconds_left() < MEMBER_SECONDS_MIN:
            fix = Advice("to measure with more time, type: ", STATUS, written_for=Here.shell)
            problem = f"no result within {TOTAL_SECONDS:g} s: the probes of the overlay network took all the time"
            return [Finding("stack", Level.WRONG, problem, fix)]
        self._options = with_overlay(options, state)
        return []

    def forward(self, words: Sequence[str | stack_commands.SentFile], account: str | None = None) -> int:
        """Run this command line in a member's container, and return its exit code. It logs in as any `account`."""
        inside = self._target.inside
        # The start of a one-shot container is not counted: it is slow, but proves that this host is not cut off.
        seconds_left = max(MEMBER_SECONDS_MIN, self._waiting.seconds_left())
        container = inside.container(*MEMBERS)
        if account and (sent := self._application(account)):
            words = [*words, sent]
        words = [*words, *self._options]
        variables = {SECONDS_VARIABLE: f"{seconds_left:.0f}"}
        terminal = has_terminal() and sys.stderr.isatty()
        return stack_commands.run_in(inside, container, words, terminal=terminal, variables=variables)

    def _application(self, account: str) -> stack_commands.SentFile | None:
        """Return the applications' accounts in `.env` as an argument, if this is one of them.

        A member has only those that it was started with.
        """
        with suppress(ConfigurationError):  # the member's own accounts have to do then
            project = wanted.find(self._target.directory, os.environ)
            variables = applications.wanted_variables(project, project.render()) or {}
            if any(name.endswith("_USER") and value == account for name, value in variables.items()):
                return stack_commands.SentFile("applications", handed(variables), "--applications=")
        return None
