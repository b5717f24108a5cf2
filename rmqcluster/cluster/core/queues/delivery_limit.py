"""The delivery limit that rmqcluster gives to quorum queues, which is as good as none."""

DELIVERY_LIMIT = 1_000_000_000
