"""What is known of a cluster, what is decided from that, and how the members share it through Redis.

`core` has the records, `rules` the decisions of a supervisor, `status` the verdict and its advice, and `workload` the
warnings about applications. `control` checks and requests an operator's operations, and `store` talks to Redis.
"""
