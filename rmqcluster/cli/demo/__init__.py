"""`rmqcluster demo …`."""
