"""Has this member's broker write the checkpoints of its replay log."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from rmqcluster.broker.erlang import as_json, called, json_answer
from rmqcluster.broker.erlang.modules import Modules

DEADLINE_SECONDS = 120.0
_MODULES = Modules("rmqcluster_replay_checkpoints")


class SavedCheckpoints(NamedTuple):
    cost_bytes: int  # that were copied and written
    is_lacking: bool  # A replica has not answered.


class CheckpointWriter:
    """`read_json` evaluates an expression in the broker. Every method raises CommandFailed or BrokerUnavailable."""

    def __init__(self, read_json: Callable[..., Any]) -> None:
        self._read_json = read_json

    def load(self) -> None:
        """Load the code, which the other methods need once after each boot."""
        self._read_json(json_answer(_MODULES.run("true")), deadline_seconds=DEADLINE_SECONDS)

    def announce(self, directory: Path, size_bytes: int) -> int | None:
        """Tell the broker of its replay log, and return the limit of its disk alarm."""
        limit_bytes: int | None = self._call("announce", as_json(str(directory)), size_bytes)
        return limit_bytes

    def save(self, path: Path, *, is_round: bool) -> SavedCheckpoints:
        """Append the checkpoints of all replicas to this file or, unless it `is_round`, those of the new ones."""
        answer = self._call("save", as_json(str(path)), as_json(is_round))
        return SavedCheckpoints(answer["bytes"], answer["is_lacking"])

    def _call(self, function: str, *arguments: str | int) -> Any:
        code = _MODULES.renamed(called(f"rmqcluster_replay_checkpoints:{function}", *arguments))
        return self._read_json(json_answer(code), deadline_seconds=DEADLINE_SECONDS)
