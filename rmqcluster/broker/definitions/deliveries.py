"""Has a broker derive policies, and keep them up to date; see `erlang/deliveries/`.

Operator policies lift RabbitMQ's default delivery limit where the provisioned one does not reach: in virtual hosts that
were made by hand, and under the operator's own. Policies give the quorum queues whose clients named no type the
settings that they would have as classic queues.
"""

from collections.abc import Mapping

from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules

PREFIX = "rmqcluster-unlimited"  # how the names of the derived operator policies begin
_UNTYPED_PREFIX = "rmqcluster-untyped"  # and those of the derived policies, as in `rmqcluster_untyped.erl`
SECONDS = 45.0  # the deadline for `RENEW`, which compiles a few modules the first time
_MODULES = Modules("rmqcluster_deliveries")
_HAS_DEFAULT_LIMIT = "element(1, string:to_integer(rabbit_misc:version())) >= 4"
_CHOOSES_TYPES = "erlang:module_loaded('rmqcluster_queue_types')"
_RENEW = _MODULES.run(f"ok =:= rmqcluster_deliveries:renew({as_json(PREFIX)})")
# Has this broker take over that work, and check every virtual host again. It is safe to repeat.
RENEW = json_answer(f"({_HAS_DEFAULT_LIMIT} orelse {_CHOOSES_TYPES}) andalso {_RENEW}")


def is_derived(section: str, row: Mapping[str, object]) -> bool:
    """Tell whether a row of the definitions is one of those policies. They are never compared, imported or removed."""
    name = str(row.get("name"))
    if section == "policies":
        return name.startswith(_UNTYPED_PREFIX)
    return row.get("component") == "operator_policy" and name.startswith(PREFIX)
