"""Asks a scheduler whether PostgreSQL has started empty: a member has no password for it."""

from rmqcluster.broker.http import ManagementClient
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 1.0


def tasks_lost_at(scheduler: tuple[str, int] | None) -> str:
    """The time that a scheduler reports; "" if it reports none, and also if none answers, which claims nothing."""
    if scheduler is None:
        return ""
    host, port = scheduler
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        answer = ManagementClient(address, seconds=ANSWER_SECONDS).get("/database")
    except BrokerUnavailable:
        return ""
    at = answer.get("lost_at") if isinstance(answer, dict) else None
    return at if isinstance(at, str) else ""
