"""Reads the result of a command of rmqcluster that a rollout has run. Pure.

Decisions use the command's exit code and JSON. Its text is only shown to people. The parameter `said` is the finished
command, with its exit code and output.
"""

from collections.abc import Mapping
from typing import Any

from rmqcluster.base.commands import from_member
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.operations import NO_KEYRING
from rmqcluster.errors import ExitCode, OperationRefused, PlatformUnavailable


def document(said: Completed) -> Mapping[str, Any]:
    """Return the JSON object that the command printed, or an empty one if it printed none."""
    try:
        parsed = parse_json(said.out)
    except ValueError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def last_words(said: Completed) -> str:
    """Return the command's final message: the outcome and text in its JSON, or else its last line.

    That line is taken from the error output, if there is any. Commands that the message names are rewritten so that the
    operator can paste them.
    """
    if (answer := document(said)).keys() >= {"outcome", "text"}:
        return from_member(f"{answer['outcome']}: {answer['text']}")
    lines = (said.err.strip() or said.out.strip()).splitlines()
    return from_member(lines[-1].removeprefix("rmqcluster: ")) if lines else f"the command exited with {said.code}"


def refusal_code(said: Completed) -> str | None:
    """Return the code that says why a command with `--json` refused, or None if there is none."""
    return document(said).get("code")


def validation_findings(said: Completed, directory: object) -> tuple[list[str], list[str]]:
    """Return the problems and warnings that `validate --json` has printed about the files in `directory`."""
    try:
        report = document(said)
        return list(map(str, report["problems"])), list(map(str, report.get("warnings", ())))
    except (KeyError, TypeError):
        return [f"the files in {directory} could not be validated: {last_words(said)}"], []


def check_switched(said: Completed) -> None:
    """Check that `switch-cookie` has succeeded.

    Raises OperationRefused if it cannot succeed, and PlatformUnavailable if it should be tried again.
    """
    if said.code in (ExitCode.USAGE, ExitCode.CONFIGURATION) or refusal_code(said) == NO_KEYRING:
        raise OperationRefused(f"the cookie was not changed: {last_words(said)}")
    if said.code != ExitCode.OK:
        raise PlatformUnavailable(f"switch-cookie: {last_words(said)}")
