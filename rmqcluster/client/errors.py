"""The exceptions of the client library that an application may have to handle.

Their messages never contain a password.
"""

from rmqcluster.errors import BrokerUnavailable, RmqclusterError


class NotConfirmed(RmqclusterError):
    """The brokers did not confirm a published message. `message_id` identifies that message.

    This is the base class of `Nacked`, `Returned` and `Unknown`.
    """

    def __init__(self, message_id: str, words: str) -> None:
        super().__init__(f"message {message_id}: {words}")
        self.message_id = message_id


class Nacked(NotConfirmed):
    """A queue rejected the message on every try, because it is full or has no majority.

    Other queues that are bound to the exchange may have received the message.
    """


class Returned(NotConfirmed):
    """No queue received the message: none is bound for its routing key, or its exchange does not exist."""


class Unknown(NotConfirmed):
    """The message may or may not be in its queue.

    The broker did not answer before the deadline or before `close`, or it failed repeatedly while handling the message.
    Publish it again with the same `message_id`, by which a handler or a consumer's `window` can recognise a duplicate.
    """


class Unsent(Unknown):
    """The message was never sent, so it is in no queue.

    Its time ran out, or the publisher was closed, while it was waiting: usually for a server or for the end of an
    alarm, and in `Slices` also for earlier messages with its key.
    """


class Full(RmqclusterError):
    """The message was not sent, because too many others were still waiting for their confirms or for a server."""


class Closed(RmqclusterError):
    """A client, such as a publisher, was used after it had been closed, or an asyncio client before it was opened."""


class Forked(RmqclusterError):
    """A forked child used its parent's consumer, bus, asyncio client or pending publish.

    Create a new client after the fork.
    """


class Refused(BrokerUnavailable):
    """The brokers refuse this client's login, virtual host, action or message.

    A publisher also reports this, without asking a broker, for a message that it knows to be invalid.
    """


class DeliveryLost(RmqclusterError):
    """A delivery could not be rejected or dead-lettered, usually because its connection has ended. It comes again."""


class KeyStopped(RmqclusterError):
    """`Slices` did not send this message, because an earlier message with the same key was not confirmed.

    Call `Slices.resume`, then publish the earlier message again or skip it.
    """


class NotHandedOver(RmqclusterError):
    """`Bus.hand_over` found no peer that can take the message, or the message was passed on too often.

    This instance still has to acknowledge or reject it.
    """
