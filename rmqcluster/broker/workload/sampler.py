"""Takes a sample of the workload through this member's broker, with the Erlang modules in `erlang/meter/`."""

import hashlib
from collections.abc import Callable
from typing import Any

from rmqcluster.broker.erlang import COMPILE, as_json, function, json_call, modules_in
from rmqcluster.broker.workload.answer import parse
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.errors import CommandFailed

SAMPLE_SECONDS = 20.0  # 13 s for members that hang, and the tool itself
LOAD_SECONDS = 60.0
_MODULES = "rmqcluster_meter"
_SOURCES = modules_in("meter")
# Each release has modules of its own: replacing code would kill a queue that is running the old one.
_PREFIX = f"{_MODULES}_{hashlib.sha256(''.join(_SOURCES).encode()).hexdigest()[:8]}"

_TAKE = function("meter/take")
_LOAD = function("meter/load")


class Sampler:
    def __init__(self, read_json: Callable[..., Any], node: str) -> None:
        self._read_json, self._node = read_json, node

    def take(self, weigh_queues: bool) -> Sample:
        """`weigh_queues` also measures the files of every queue. Raises CommandFailed."""
        options = as_json({"weigh_queues": weigh_queues, "mark": intended.PARAMETER})
        # A member that has restarted gets the code first, or it would count as silent.
        answer = self._take_if_loaded("[node() | nodes()]", options)
        if answer is None:
            self._load()
            answer = self._take_if_loaded("[node()]", options)
        try:
            return parse(answer)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            why = type(error).__name__  # its text may quote the name of an account
            raise CommandFailed(
                f"the broker of {self._node} reported its workload in an unknown form ({why})"
            ) from error

    def _take_if_loaded(self, nodes: str, options: str) -> Any:
        expression = json_call(_TAKE, f"{_PREFIX}_sample", nodes, options)
        return self._read_json(expression, deadline_seconds=SAMPLE_SECONDS)

    def _load(self) -> None:
        sources = [source.replace(_MODULES, _PREFIX) for source in _SOURCES]
        expression = json_call(_LOAD, COMPILE, _PREFIX, as_json(sources))
        self._read_json(expression, deadline_seconds=LOAD_SECONDS)
