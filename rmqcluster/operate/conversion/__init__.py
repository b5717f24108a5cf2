"""Plans and carries out the conversion of queues, usually from classic to quorum queues.

A conversion moves a queue's messages into a *helper* queue, replaces the queue (the *swap*), and moves them back.
Meanwhile the *fence* keeps clients out of the vhost. The *journal*, a global parameter, lists the queues to convert.
The steps themselves run inside the brokers (`broker/erlang/conversion/`).
"""
