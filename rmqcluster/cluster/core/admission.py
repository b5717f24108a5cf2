"""Should a proxy send clients to this member? Pure."""

from enum import StrEnum

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Observation

AGENT_REQUEST = "haproxy-agent"  # the one line that HAProxy's agent check sends to a supervisor's HTTP port


class ProxyAdmission(StrEnum):
    """In the words of HAProxy's agent check."""

    OPEN = "up ready"
    NO_NEW_CLIENTS = "up drain"
    DISCONNECT = "down"


def admission(o: Observation, *, is_ready: bool) -> ProxyAdmission:
    """Send clients away only where others are known to serve them, so never for a cause that all members share."""
    others_serve = any(map(_serves, e.others(o).values()))
    if others_serve and o.view is not None and not o.view.sees_majority():
        return ProxyAdmission.DISCONNECT
    if o.drained or (others_serve and not is_ready):
        return ProxyAdmission.NO_NEW_CLIENTS
    return ProxyAdmission.OPEN


def _serves(said: Announcement) -> bool:
    is_open = said.broker is BrokerPhase.READY and said.mutual is True and not said.drained
    return is_open and said.view is not None and said.view.sees_majority()
