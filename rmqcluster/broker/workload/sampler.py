"""Takes a sample of the whole cluster's workload through this member's broker.

The measuring is done by the *meter*: the Erlang modules in `erlang/meter/`, which are loaded into every broker.
"""

from collections.abc import Callable
from typing import Any

from rmqcluster.broker.erlang import as_json, function, json_answer, json_call
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.workload.answer import parse
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.errors import CommandFailed

SAMPLE_SECONDS = 20.0  # 13 s for members that hang, plus the time of the tool that evaluates the expression
LOAD_SECONDS = 60.0
_METER = Modules("rmqcluster_meter", "meter/rmqcluster_*", "shared/rmqcluster_code", "shared/rmqcluster_fifo")
_TAKE = _METER.renamed(function("meter/take"))
_LOAD = json_answer(_METER.run("rmqcluster_code:copy(rmqcluster_meter, nodes())"))


class Sampler:
    """Takes samples through the broker `node`, on which `read_json` evaluates an Erlang expression."""

    def __init__(self, read_json: Callable[..., Any], node: str) -> None:
        self._read_json = read_json
        self._node = node

    def take(self, weigh_queues: bool) -> Sample:
        """Take a sample, after loading the meter if a broker lacks it. Raises CommandFailed.

        With `weigh_queues`, the size of every queue's files is measured too.
        """
        options = as_json({"weigh_queues": weigh_queues, "mark": intended.PARAMETER})
        # If a member has restarted, load the meter first, or that member would count as silent. After that, take
        # the sample even if another member still lacks it.
        answer = self._take_if_loaded("[node() | nodes()]", options)
        if answer is None:
            self._read_json(_LOAD, deadline_seconds=LOAD_SECONDS)
            answer = self._take_if_loaded("[node()]", options)
        try:
            return parse(answer)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            error_type = type(error).__name__  # Only the type: the error's text may quote the name of an account.
            raise CommandFailed(
                f"the broker of {self._node} reported its workload in an unknown form ({error_type})"
            ) from error

    def _take_if_loaded(self, nodes: str, options: str) -> Any:
        """Take a sample, or return None if any of `nodes`, an Erlang expression, has not loaded the meter."""
        return self._read_json(json_call(_TAKE, nodes, options), deadline_seconds=SAMPLE_SECONDS)
