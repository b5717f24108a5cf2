"""The exceptions of the client library that an application may have to handle.

Their messages name the server and say what to do. They never contain a password.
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
    """The broker did not answer before the deadline, so the message may or may not be in its queue.

    Publish it again with the same `message_id`, so that consumers can recognise a duplicate.
    """


class Unsent(Unknown):
    """The message was never sent, so it is in no queue.

    No server could be reached before the deadline, or an alarm blocked publishers.
    """


class Full(RmqclusterError):
    """The message was not sent, because too many others were still waiting for their confirms or for a server."""


class Closed(RmqclusterError):
    """The publisher, consumer or bus was used after it had been closed."""


class Forked(RmqclusterError):
    """A forked child used a consumer, a bus or a pending publish of its parent. Create a new one after the fork."""


class Refused(BrokerUnavailable):
    """The brokers are reachable, but refuse this client's login, virtual host, action or message."""


class DeliveryLost(RmqclusterError):
    """A delivery could not be settled, because its connection has ended. The message will be delivered again."""


class KeyStopped(RmqclusterError):
    """`Slices` did not send this message, because an earlier message with the same key was not confirmed.

    Call `Slices.resume`, then publish the earlier message again or skip it.
    """


class NotHandedOver(RmqclusterError):
    """`Bus.hand_over` found no peer that can take the message, or the message was passed on too often.

    This instance still has to acknowledge or reject it.
    """
