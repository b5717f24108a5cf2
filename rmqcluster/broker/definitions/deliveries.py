"""Has a broker lift RabbitMQ's default delivery limit where the provisioned operator policy does not reach.

That is in virtual hosts that were made by hand, and under the operator's own operator policies. The broker derives
further operator policies for those and keeps them up to date; see `erlang/deliveries/`.
"""

from collections.abc import Mapping

from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules

PREFIX = "rmqcluster-unlimited"  # how the names of the derived policies begin
SECONDS = 45.0  # the deadline for `RENEW`, which compiles two modules the first time
_MODULES = Modules("rmqcluster_deliveries")
_HAS_DEFAULT_LIMIT = "element(1, string:to_integer(rabbit_misc:version())) >= 4"
_RENEW = _MODULES.run(f"ok =:= rmqcluster_deliveries:renew({as_json(PREFIX)})")
# Has this broker take over that work, and check every virtual host again. It is safe to repeat.
RENEW = json_answer(f"{_HAS_DEFAULT_LIMIT} andalso {_RENEW}")


def is_derived(row: Mapping[str, object]) -> bool:
    """Tell whether a row of the definitions is one of those policies. They are never compared, imported or removed."""
    return row.get("component") == "operator_policy" and str(row.get("name")).startswith(PREFIX)
