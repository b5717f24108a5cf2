"""The cure for hung statistics of the management API. `base/broker_statistics.py` reads the API in spite of them."""

from rmqcluster.base.commands import ToolCommand

# Both parts are temporary children, which their supervisors forget and cannot restart.
_RESTART_PARTS = (
    "[begin rpc:multicall(supervisor, terminate_child, [Top, Part]), rpc:multicall(Top, start_child, []) end "
    "|| {Top, Part} <- [{rabbit_mgmt_agent_sup_sup, rabbit_mgmt_agent_sup}, "
    "{rabbit_mgmt_sup_sup, rabbit_mgmt_sup}]], ok."
)
RESTART = ToolCommand(f"rabbitmqctl eval '{_RESTART_PARTS}'")
