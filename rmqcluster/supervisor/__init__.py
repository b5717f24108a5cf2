"""The supervisor, which is the parent process of each broker.

`run` assembles and starts it, `agent` is its loop, `api` is its HTTP interface, and `notify` sends its notifications.
"""
