"""What an application may have to handle. Each message names the server, never its password, and what to do."""

from rmqcluster.errors import BrokerUnavailable, RmqclusterError


class NotConfirmed(RmqclusterError):
    """Base class of the errors for a publish that was not confirmed. `message_id` identifies the message."""

    def __init__(self, message_id: str, words: str) -> None:
        super().__init__(f"message {message_id}: {words}")
        self.message_id = message_id


class Nacked(NotConfirmed):
    """At least one queue rejected it on every try: it is full, or has no majority. Other bound queues may have it."""


class Returned(NotConfirmed):
    """No queue is bound for this exchange and routing key: nothing took it."""


class Unknown(NotConfirmed):
    """No answer came until the deadline: it may be in its queue or not. Publish it again under the same id."""


class Unsent(Unknown):
    """No server could be reached until the deadline, or an alarm blocked publishers: it is in no queue."""


class Full(RmqclusterError):
    """Too many messages were waiting for a confirm, and no room became free in time. This message was not sent."""


class Closed(RmqclusterError):
    """This publisher or consumer was closed."""


class Forked(RmqclusterError):
    """A forked child used a consumer, a bus or a pending publish of its parent. Create a new one after the fork."""


class Refused(BrokerUnavailable):
    """The brokers answer, and do not let this client do it: a wrong login, virtual host, permission or message."""


class DeliveryLost(RmqclusterError):
    """The connection that brought this delivery has ended: it was not settled, and comes again."""


class KeyStopped(RmqclusterError):
    """An earlier message with this key was not confirmed. Call `resume`, then publish that message again or skip it."""


class NotHandedOver(RmqclusterError):
    """No peer can take the message, or too many have passed it on. It is still this instance's to settle."""
