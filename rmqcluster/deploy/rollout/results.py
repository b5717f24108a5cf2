"""What a command of rmqcluster has answered. Pure. Decisions read its exit code and its JSON; people read its words."""

from collections.abc import Mapping
from typing import Any

from rmqcluster.base.commands import from_member
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.operations import NO_KEYRING, TOO_FEW_REPLICAS
from rmqcluster.errors import ExitCode, OperationRefused, PlatformUnavailable

# Images and members of 444c79a and 3e90991c send no code. These are their words, whatever ours become.
_OLDER_REFUSALS = {"too few replicas": TOO_FEW_REPLICAS, "cannot follow a change of the cookie": NO_KEYRING}


def document(said: Completed) -> Mapping[str, Any]:
    """Empty if it printed no JSON object."""
    try:
        parsed = parse_json(said.out)
    except ValueError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def last_words(said: Completed) -> str:
    if (answer := document(said)).keys() >= {"outcome", "text"}:
        return from_member(f"{answer['outcome']}: {answer['text']}")
    lines = (said.err.strip() or said.out.strip()).splitlines()
    return from_member(lines[-1].removeprefix("rmqcluster: ")) if lines else f"the command exited with {said.code}"


def refusal_code(said: Completed) -> str | None:
    """Of a command that was given `--json`."""
    older = (code for phrase, code in _OLDER_REFUSALS.items() if phrase in last_words(said))
    return document(said).get("code") or next(older, None)


def check_switched(said: Completed) -> None:
    """Of `switch-cookie`. Raises OperationRefused, or PlatformUnavailable if it is to be tried again."""
    if said.code in (ExitCode.USAGE, ExitCode.CONFIGURATION) or refusal_code(said) == NO_KEYRING:
        raise OperationRefused(f"the cookie was not changed: {last_words(said)}")
    if said.code != ExitCode.OK:
        raise PlatformUnavailable(f"switch-cookie: {last_words(said)}")
