"""Has a broker lift RabbitMQ's default delivery limit where the provisioned operator policy does not reach.

That is in virtual hosts that were made by hand, and under the operator's own operator policies. The broker derives
further operator policies for those and keeps them up to date; see `erlang/deliveries/`.
"""

from collections.abc import Mapping

from rmqcluster.broker.erlang import COMPILE, as_json, function, json_call, modules_in

PREFIX = "rmqcluster-unlimited"  # how the names of the derived policies begin
SECONDS = 45.0  # the deadline for `RENEW`, which compiles two modules the first time
# Has this broker take over that work, and check every virtual host again. It is safe to repeat.
RENEW = json_call(
    function("deliveries/renew"), COMPILE, f"fun() -> {as_json(modules_in('deliveries'))} end", as_json(PREFIX)
)


def is_derived(row: Mapping[str, object]) -> bool:
    """Tell whether a row of the definitions is one of those policies. They are never compared, imported or removed."""
    return row.get("component") == "operator_policy" and str(row.get("name")).startswith(PREFIX)
