"""Commands that show and diagnose a cluster.

They only read, except that `queues --repair` adds replicas, `doctor --connect` sends a test message, and `survey` can
write to Redis.
"""
