"""The part of `doctor` that runs on a Swarm manager, before a member's container makes the other checks.

Importing this module needs Docker's SDK.
"""

import sys
from collections.abc import Sequence

from rmqcluster.base.commands import Here
from rmqcluster.cli.forwarding import has_terminal
from rmqcluster.cli.watch.stack_status import may_have_tasks
from rmqcluster.cluster.status.overlay import described
from rmqcluster.deploy.swarm.deploy import overlay
from rmqcluster.deploy.swarm.deploy.health import SWARM_ERROR, service_options, with_overlay
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.targets import stack_commands
from rmqcluster.operate.targets.stack import StackTarget

SWARM_SECONDS = 5.0  # A manager that is cut off from the others takes 20 s to refuse each request.
SKIPPED = Finding("other checks", Level.UNKNOWN, "skipped, because they would blame Redis and DNS for the overlay")


class ManagerChecks:
    """Call `run`, and then `forward` unless it has found something. Both may raise EngineUnavailable."""

    def __init__(self, target: StackTarget) -> None:
        self._target = target
        self._options: list[str] = []  # for the member

    def run(self) -> list[Finding]:
        """Ask Swarm about the services, and return the findings about the overlay if it is broken."""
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
        alternatives = service_options(inside, may_have_tasks(self._target))
        state = overlay.examine(inside)
        if state is not None and state.faults:
            notes = described(state, Here.shell)
            return [*(Finding("overlay", Level.WRONG, note.reason, note.do) for note in notes), SKIPPED]
        self._options = next(iter(with_overlay(alternatives, state)), [])
        return []

    def forward(self, words: Sequence[str | stack_commands.SentFile]) -> int:
        """Run this command line in a member's container, and return its exit code."""
        inside = self._target.inside
        options = self._options
        # An earlier release in the container does not know these options, and fails even with --help.
        if options and inside.rmqcluster("doctor", *options, "--help").code:
            options = []
        terminal = has_terminal() and sys.stderr.isatty()
        return stack_commands.run_in(inside, inside.container(*MEMBERS), [*words, *options], terminal=terminal)
