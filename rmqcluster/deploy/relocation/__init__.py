"""Moves a member's data to another directory or host, for Swarm and plain hosts alike, and a stack's task database.

`mirror` copies it. `handover` handles the requests on both hosts, `copies` tells which of them has the valid data, and
`transfer` is how a platform sends the requests. `volumes` has what differs between a member and the database.

The member's name moves with its files, because quorum queues and Khepri have it in their logs. The hosts talk to each
other directly, since the operator's machine may be far away. They use the broker's port, which is open and still free
on the new host.
"""
