"""The delivery limit that rmqcluster gives to quorum queues. It is so high that it amounts to no limit."""

DELIVERY_LIMIT = 1_000_000_000  # means "unlimited": a limit of this or more is treated as none
