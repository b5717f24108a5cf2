"""Reads the management API from inside a broker, for when a setting closes it to our HTTP requests.

The request is an Erlang expression, so the cookie takes the place of a login, as it does for `rabbitmqctl`. The
management plugin has to be enabled.
"""

from rmqcluster.broker.erlang import as_json, called
from rmqcluster.broker.erlang.modules import Modules

_MANAGEMENT = Modules("rmqcluster_management")


def reading(path: str, seconds: float) -> str:
    """Build the Erlang expression that returns what a GET of `path` would.

    The path must not contain the name of a vhost or queue. An example is `/api/queues?columns=name`.
    """
    route, _, query = path.removeprefix("/api").partition("?")
    get = called("rmqcluster_management:get", as_json(route), as_json(query), round(1000 * seconds))
    return f"base64:encode({_MANAGEMENT.run(get)})."
