"""The client library for applications: publishers, consumers and a bus that stay connected when members fail.

Importing it loads none of the supervisor's code. `docs/applications.md` is its guide.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from rmqcluster.client.backoff import Backoff
from rmqcluster.client.bus import Answers, Bus, Message
from rmqcluster.client.cache import Cache
from rmqcluster.client.consumer import Consumer, Delivery
from rmqcluster.client.dead_letters import DeadLetter, DeadLetters
from rmqcluster.client.errors import (
    Closed,
    DeliveryLost,
    Forked,
    Full,
    KeyStopped,
    Nacked,
    NotConfirmed,
    NotHandedOver,
    Refused,
    Returned,
    Unknown,
    Unsent,
)
from rmqcluster.client.federation import Federation
from rmqcluster.client.presence import Peer
from rmqcluster.client.publisher import Publisher, Receipt
from rmqcluster.client.server import Server
from rmqcluster.client.servers import BusSettings, Servers, configured, configured_bus
from rmqcluster.client.slices import Slices
from rmqcluster.client.topology import declare_queue

__all__ = [
    "Answers",
    "AsyncConsumer",
    "AsyncDelivery",
    "AsyncPublisher",
    "Backoff",
    "Bus",
    "BusSettings",
    "Cache",
    "Closed",
    "Consumer",
    "DeadLetter",
    "DeadLetters",
    "Delivery",
    "DeliveryLost",
    "Federation",
    "Forked",
    "Full",
    "KeyStopped",
    "Message",
    "Nacked",
    "NotConfirmed",
    "NotHandedOver",
    "Peer",
    "Publisher",
    "Receipt",
    "Refused",
    "Returned",
    "Server",
    "Servers",
    "Slices",
    "Unknown",
    "Unsent",
    "configured",
    "configured_bus",
    "declare_queue",
]

if TYPE_CHECKING:
    from rmqcluster.client.async_consumer import AsyncConsumer, AsyncDelivery
    from rmqcluster.client.async_publisher import AsyncPublisher
else:

    def __getattr__(name: str) -> type:
        """Import the asyncio classes on first use, because workers and the command line do not need asyncio."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = "async_publisher" if name == "AsyncPublisher" else "async_consumer"
        return getattr(import_module(f"{__name__}.{module}"), name)
