"""Converting queues to quorum queues: the plan, and carrying it out."""
