"""Counts the messages that a queue holds back from its consumers. Pure."""

from collections.abc import Mapping


def held_back(row: Mapping[str, object]) -> int:
    """Count the messages in a row of the management API that are neither ready nor unacknowledged; 0 without counts.

    These are a quorum queue's dead letters that have yet to arrive and its delayed messages: retries from RabbitMQ 4.3
    on, and those with a delivery time from 4.4 on. The broker reports the three counts even if its statistics are off.
    """
    match row:
        case {"messages": int(total), "messages_ready": int(ready), "messages_unacknowledged": int(unacknowledged)}:
            return max(0, total - ready - unacknowledged)
    return 0
