"""Reads the management API's lists of all queues and bindings, with a deadline that grows with the cluster.

RabbitMQ sends nothing until such a list is complete, so there is no progress to follow.
"""

import re
from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.broker.admin.logins import Logins, get_with
from rmqcluster.broker.http import ManagementClient, ReplyLost
from rmqcluster.errors import BrokerUnavailable

TOTAL_PATH = "/api/overview?disable_stats=true&columns=object_totals.queues"
COUNT_SECONDS = 5.0
SECONDS_PER_QUEUE = 0.01
_WHOLE_LIST = re.compile(r"/api/(queues|bindings)(?!.*page=)")


def get_listing(logins: Logins, client: ManagementClient, path: str) -> Any:
    """GET `path` as `get_with` does. If a list is late and there are many queues, ask again with more time."""
    try:
        return get_with(logins, client, path)
    except ReplyLost:
        seconds = SECONDS_PER_QUEUE * _queue_count(logins, client) if _WHOLE_LIST.match(path) else 0.0
        if seconds <= client.seconds:
            raise
    return get_with(logins, replace(client, seconds=seconds), path)


def _queue_count(logins: Logins, client: ManagementClient) -> int:
    """Return the number of queues, or 0 if the broker does not answer that either."""
    with suppress(BrokerUnavailable):
        match get_with(logins, replace(client, seconds=min(client.seconds, COUNT_SECONDS)), TOTAL_PATH):
            case {"object_totals": {"queues": int(count)}}:
                return count
    return 0
