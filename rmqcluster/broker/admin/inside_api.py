"""Reads the management API from inside a broker, for when a setting closes it to our HTTP requests.

The cookie takes the place of a login, as it does for `rabbitmqctl`. The plugin has to be enabled.
"""

from rmqcluster.broker.erlang import as_json, called, function

_GET = function("management/get")


def reading(path: str, seconds: float) -> str:
    """Build the expression that answers as GET of `path` does. The path holds no name, like `/api/queues?columns=…`."""
    route, _, query = path.removeprefix("/api").partition("?")
    return f"base64:encode({called(_GET, as_json(route), as_json(query), round(1000 * seconds))})."
