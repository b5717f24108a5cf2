"""`rmqcluster task …`, `scheduler` and `worker`."""
